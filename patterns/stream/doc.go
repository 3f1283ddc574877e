// Package stream computes results from a stream of events, such as the total of each merchant and day, and
// keeps them right whatever is repeated, late, or lost in a crash. It is for one process, on any
// [store.DB]: [Job] reads a [Source], changes its state by a pure function, and writes absolute results
// that others may read meanwhile. It is no distributed engine; [Results] says how one, such as Apache
// Flink, writes the same table.
//
// Promises:
//   - an event that comes again, within Config.Horizon of event time, counts once;
//   - a checkpoint holds the results, the ids of events, the position in the source and the
//     watermark of one moment, and is written whole or not at all;
//   - after a crash, or with other code, results are what the checkpoint and the events after it give:
//     those that were written later are put right before anything new is written;
//   - a process that was replaced changes nothing any more, however late it wakes up;
//   - nothing is dropped in silence: what comes too late, or names another event's id, marks its result for a recount,
//     and what the program cannot read is parked and tried again by the next start.
//
// Does not promise: that a result is right at every moment. After a crash it may go back for as long as the
// job takes to read the same events again. Nor that late events count: who keeps the events corrects the
// marked results (Job.Correct).
//
// Crash points: before a checkpoint is written, the one before it is continued from; afterwards, this one.
// Where the source was not told yet what is saved, it gives some events again, whose ids are known.
package stream
