package exhaustive

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A fault is one thing that goes wrong, or that someone does. Some have an argument after "=".
type fault string

const (
	// In a call.
	lostRequest fault = "lost-request"
	lostReply   fault = "lost-reply"
	lateCall    fault = "late-call"
	declined    fault = "declined"
	rejected    fault = "rejected"
	undecided   fault = "undecided"
	resent      fault = "resent"
	noEffect    fault = "no-effect"
	outage      fault = "outage"
	stalledCall fault = "stalled-call"

	failedSearch fault = "failed-search"
	failedHook   fault = "failed-hook"
	brokenHook   fault = "broken-hook"
	failedCommit fault = "failed-commit"
	lostAck      fault = "lost-ack"

	// After a commit, a call or a search.
	crash      fault = "crash"
	shortStall fault = "short-stall"
	longStall  fault = "long-stall"

	// Between attempts. A failover can also happen during a call.
	failover    fault = "failover"
	downtime    fault = "downtime"
	clientRetry fault = "client-retry"
	webhook     fault = "webhook"
	deploy      fault = "deploy"
	operator    fault = "operator"
)

var faultWords = map[fault]string{
	lostRequest:  "the request is lost",
	lostReply:    "the reply is lost",
	lateCall:     "the call times out, and arrives as late as its lag allows",
	declined:     "the provider declines the call",
	rejected:     "the provider begins to reject every call, and keeps no record of those",
	undecided:    "the provider acknowledges the call, and needs three minutes",
	resent:       "the reply is lost, the SDK resends the request, and the provider rejects that",
	noEffect:     "the call has no effect",
	outage:       "every request is lost for eight hours",
	stalledCall:  "the process freezes inside Call, and sends its request once the work is at rest",
	failedSearch: "the search fails",
	failedHook:   "Operation.Commit fails",
	brokenHook:   "Operation.Commit fails from now on",
	failedCommit: "the database fails to commit",
	lostAck:      "the database commits, but its acknowledgement is lost",
	crash:        "the process crashes",
	shortStall:   "the process freezes until another has made an attempt",
	longStall:    "the process freezes until the work is at rest",
	failover:     "a failover loses this many commits of the record:",
	downtime:     "no process runs for",
	clientRetry:  "the client retries",
	webhook:      "a webhook reports the",
	deploy:       "a deploy changes the operation to",
	operator:     "an operator submits",
}

func (f fault) with(argument string) fault { return f + "=" + fault(argument) }

func (f fault) split() (kind fault, argument string) {
	name, argument, _ := strings.Cut(string(f), "=")
	return fault(name), argument
}

// An injection is a fault at one point of a run. The points are numbered as the run passes them.
type injection struct {
	point int
	fault fault
}

// A sequence determines a run.
type sequence struct {
	setting setting
	faults  []injection
}

func (s sequence) then(next injection) sequence {
	return sequence{s.setting, append(slices.Clip(s.faults), next)}
}

func (s sequence) hash() int { return int(crc32.ChecksumIEEE([]byte(s.String())) >> 1) }

// String returns the value of the flag -replay.
func (s sequence) String() string {
	text := s.setting.String()
	for _, in := range s.faults {
		text += fmt.Sprintf(",%d:%s", in.point, in.fault)
	}
	return text
}

func parseSequence(text string) sequence {
	fields := strings.Split(text, ",")
	s := sequence{setting: parseSetting(fields[0])}
	for _, field := range fields[1:] {
		point, name, _ := strings.Cut(field, ":")
		s.faults = append(s.faults, injection{must(strconv.Atoi(point)), fault(name)})
	}
	return s
}

// pick marks a point at which a fault can happen, and returns the sequence's fault for it, or "". After
// the last fault of the sequence, it notes what the menu offers, so that longer sequences can try that.
func (w *world) pick(menu func() []fault) fault {
	w.point++
	if len(w.ahead) == 0 {
		if w.extend && !w.quiet && !w.foregone && !w.inert {
			for _, f := range w.withoutThoseOfStart(menu()) {
				w.options = append(w.options, injection{w.point, f})
			}
		}
		return ""
	}
	if w.ahead[0].point != w.point {
		return ""
	}

	if len(w.ahead) == 1 && len(w.spare) > 0 {
		w.save()
	}

	f := w.ahead[0].fault
	w.ahead = w.ahead[1:]
	kind, argument := f.split()
	w.had[kind]++
	w.callOwed = false
	w.unlikeStart = w.unlikeStart || w.running != nil
	w.stir()
	w.note("FAULT:", faultWords[kind], argument)
	return f
}

func (w *world) pickOf(faults ...fault) fault { return w.pick(func() []fault { return faults }) }

// note adds a line to the story of the run, if that is being told.
func (w *world) note(words ...string) {
	if w.tell {
		at := w.clock.Now().Sub(epoch).Round(time.Millisecond)
		w.story = append(w.story, fmt.Sprintf("%10v  %s", at, strings.TrimSpace(strings.Join(words, " "))))
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
