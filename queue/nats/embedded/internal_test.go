package embedded

import (
	"testing"
	"time"
)

func TestStart_SyncsEveryWriteByDefault(t *testing.T) {
	t.Parallel()
	for interval, want := range map[time.Duration]bool{0: true, time.Minute: false} {
		s, err := Start(Config{Dir: t.TempDir(), SyncInterval: interval, MaxStoreBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		got := s.current.Load().JetStreamConfig()
		if got.SyncAlways != want || got.MaxStore != 1<<20 || !want && got.SyncInterval != interval {
			t.Errorf("SyncInterval %v: got %+v, want SyncAlways %v", interval, got, want)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
