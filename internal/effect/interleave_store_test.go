package effect_test

import (
	"context"

	"github.com/retryproof/retryproof/internal/effect"
)

// jumbledStore, jumbledKeys and jumbledGuards pass each call of a process through its
// seam.
type jumbledStore struct {
	p *process
	s effect.Store
}

func (s jumbledStore) Begin(ctx context.Context, in effect.BeginParams) (out effect.Seen, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.Begin(ctx, in); return err })
	return out, err
}

func (s jumbledStore) TakeOver(ctx context.Context, in effect.TakeOverParams) (out effect.Seen, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.TakeOver(ctx, in); return err })
	return out, err
}

func (s jumbledStore) Transition(ctx context.Context, in effect.TransitionParams) (out effect.TransitionResult, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.Transition(ctx, in); return err })
	return out, err
}

func (s jumbledStore) Complete(ctx context.Context, in effect.Completion) (out bool, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.Complete(ctx, in); return err })
	return out, err
}

func (s jumbledStore) Release(ctx context.Context, in effect.ReleaseParams) (out bool, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.Release(ctx, in); return err })
	return out, err
}

func (s jumbledStore) Get(ctx context.Context, in effect.GetParams) (out effect.Seen, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.Get(ctx, in); return err })
	return out, err
}

type jumbledKeys struct {
	p *process
	s effect.Keys
}

func (s jumbledKeys) ClaimKey(ctx context.Context, in effect.BeginParams) (out *effect.KeyRecord, err error) {
	err = s.p.call(s.p.j.keysDown, func() (err error) { out, err = s.s.ClaimKey(ctx, in); return err })
	return out, err
}

func (s jumbledKeys) TakeOverKey(ctx context.Context, in effect.TakeOverParams) (out *effect.KeyRecord, err error) {
	err = s.p.call(s.p.j.keysDown, func() (err error) { out, err = s.s.TakeOverKey(ctx, in); return err })
	return out, err
}

func (s jumbledKeys) CompleteKey(ctx context.Context, in effect.Completion) (out bool, err error) {
	err = s.p.call(s.p.j.keysDown, func() (err error) { out, err = s.s.CompleteKey(ctx, in); return err })
	return out, err
}

func (s jumbledKeys) ReleaseKey(ctx context.Context, in effect.ReleaseParams) error {
	return s.p.call(s.p.j.keysDown, func() error { return s.s.ReleaseKey(ctx, in) })
}

func (s jumbledKeys) LookKey(ctx context.Context, in effect.GetParams) (out *effect.KeyRecord, err error) {
	err = s.p.call(s.p.j.keysDown, func() (err error) { out, err = s.s.LookKey(ctx, in); return err })
	return out, err
}

type jumbledGuards struct {
	p *process
	s effect.Guards
}

func (s jumbledGuards) RecordGuard(ctx context.Context, in effect.BeginParams) (out *effect.Guard, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.RecordGuard(ctx, in); return err })
	return out, err
}

func (s jumbledGuards) TakeOverGuard(ctx context.Context, in effect.TakeOverParams) (out *effect.Guard, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.TakeOverGuard(ctx, in); return err })
	return out, err
}

func (s jumbledGuards) TransitionGuard(ctx context.Context, in effect.TransitionParams) (out effect.TransitionResult, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.TransitionGuard(ctx, in); return err })
	return out, err
}

func (s jumbledGuards) ReleaseGuard(ctx context.Context, in effect.ReleaseParams) (out bool, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.ReleaseGuard(ctx, in); return err })
	return out, err
}

func (s jumbledGuards) LookGuard(ctx context.Context, in effect.GetParams) (out *effect.Guard, err error) {
	err = s.p.call(s.p.j.guardsDown, func() (err error) { out, err = s.s.LookGuard(ctx, in); return err })
	return out, err
}
