package manifest

import (
	"strings"
	"testing"
	"time"
)

func TestManifest_KeepsTheFieldsOfANewerRelease(t *testing.T) {
	t.Parallel()
	stored := `{"shard_rule":"old","zone":"a","queues":[{"kind":"operation","name":"pay","weight":2}]}`
	m, err := decode("shop", &row{content: stored})
	if err != nil {
		t.Fatal(err)
	}

	if changed, err := apply(m, func(*Manifest) error { return nil }); changed != nil || err != nil {
		t.Errorf("without a change: got %v, %v; want no row to write", changed, err)
	}

	m.add(release("shop", "main", "pay"), time.Unix(0, 0), true)
	written, err := m.encode()
	if err != nil {
		t.Fatal(err)
	}
	for member, want := range map[string]bool{`"zone":"a"`: true, `"weight":2`: true, `"shard_rule"`: false} {
		if strings.Contains(written.content, member) != want {
			t.Errorf("got %s, want %s in it: %v", written.content, member, want)
		}
	}
}
