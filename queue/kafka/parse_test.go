package kafka

import (
	"strings"
	"testing"
)

func FuzzDeliveriesAreReadAsTheyWereWritten(f *testing.F) {
	f.Add("", 0)
	f.Add("consumer-1-6f0e", 1)
	f.Add(deliveriesOf+"99999999999999999999", 20)
	f.Add(deliveriesOf+"-1", -1)
	f.Fuzz(func(t *testing.T, foreign string, n int) {
		if got := parseDelivered(&foreign); got < 0 || got > 0 && !strings.HasPrefix(foreign, deliveriesOf) {
			t.Errorf("%q: got %d", foreign, got)
		}
		if want := min(max(n, 0), 1<<30); parseDelivered(deliveredText(want)) != want {
			t.Errorf("got %d, want %d", parseDelivered(deliveredText(want)), want)
		}
	})
}

func FuzzAURLNamesBrokersOrIsRefusedWithoutItsPassword(f *testing.F) {
	f.Add("kafka://host:9092/topic")
	f.Add("kafka+ssl://ann:hunter2@a:1,b:2/t?sasl=PLAIN")
	f.Add("kafka://ann:hunter2%@a:1")
	f.Add("kafka://ann:hunter2@:0/?sasl=%zz")
	f.Fuzz(func(t *testing.T, url string) {
		topic, options, err := ParseURL(url)
		if (err == nil) != (len(options) > 0) {
			t.Errorf("%q: got topic %q, %d options and error %v", url, topic, len(options), err)
		}
		if err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: the error shows the password: %v", url, err)
		}
	})
}
