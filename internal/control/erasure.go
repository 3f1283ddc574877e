package control

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
)

// Erasure is the report of an Erase action. It is stored with the action until that has ended.
type Erasure struct {
	StartedAt time.Time  `json:"started_at"`
	Erased    int        `json:"erased"`
	Kept      []keptRows `json:"kept"`
	Tables    []string   `json:"tables"`   // those that are done
	TooLong   []string   `json:"too_long"` // tables that were searched only in part
	Raced     bool       `json:"raced"`    // some of the caller's work has ended since StartedAt
}

// keptRows are the rows that an erasure has kept for one reason.
type keptRows struct {
	Reason string   `json:"reason"`
	Count  int      `json:"count"`
	IDs    []string `json:"ids"`
}

// A report lists up to maxKeptIDs rows for each reason, and cuts each ID at maxKeptID bytes.
const (
	maxKeptIDs = 10
	maxKeptID  = 200
)

func decodeErasure(stored []byte, now time.Time) *Erasure {
	report := &Erasure{StartedAt: now}
	_ = json.Unmarshal(stored, report) // it is empty at first
	return report
}

func (e *Erasure) encode() []byte {
	data, _ := json.Marshal(e) // its fields can always be encoded
	return data
}

func (e *Erasure) covers(table string) bool { return slices.Contains(e.Tables, table) }

// Keep notes that the row id still has the caller's data.
func (e *Erasure) Keep(reason, id string) {
	i := slices.IndexFunc(e.Kept, func(k keptRows) bool { return k.Reason == reason })
	if i < 0 {
		i = len(e.Kept)
		e.Kept = append(e.Kept, keptRows{Reason: reason})
	}

	kept := &e.Kept[i]
	kept.Count++
	if len(kept.IDs) < maxKeptIDs {
		kept.IDs = append(kept.IDs, clip.Text(id, maxKeptID))
	}
}

func (e *Erasure) counts() string {
	total := 0
	for _, kept := range e.Kept {
		total += kept.Count
	}
	return fmt.Sprintf("%d erased, %d kept", e.Erased, total)
}

// String returns the report for the operator.
func (e *Erasure) String() string {
	sentences := []string{e.counts()}
	for _, kept := range e.Kept {
		sentence := kept.Reason + ": " + strings.Join(kept.IDs, ", ")
		if more := kept.Count - len(kept.IDs); more > 0 {
			sentence += fmt.Sprintf(" and %d more", more)
		}
		sentences = append(sentences, sentence)
	}

	if len(e.TooLong) > 0 {
		sentences = append(sentences, "Too long to search in full: "+strings.Join(e.TooLong, ", "))
	}
	if e.Raced {
		sentences = append(sentences, "Work ended during the erasure and may have started more, so erase again")
	}

	sentences = append(sentences, "Out of reach: IDs, keys and references, work without a caller, "+
		"the audit log, the application's tables, brokers and backups.")
	return strings.Join(sentences, ". ")
}
