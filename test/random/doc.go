// Package random tests the library's public API with generated applications and faults.
//
// Each seed selects a subset of features, settings, mistakes in callbacks, operator actions,
// deploys and faults. It starts one to three replicas of a small shop with Client.Run, sends them
// jobs, injects the faults and then lets the system recover. Leaving features out matters as much
// as putting them in, because one feature can hide the bug of another ("Swarm Testing", Groce et
// al., ISSTA 2012).
//
// The oracle is outside the library. It compares the effects at the providers, the shop's own rows
// and every response, and checks this contract:
//
//  1. Accepted work ends. It takes effect once, or fails visibly, or waits for an operator who has
//     an action that finishes it.
//  2. An unknown outcome has a reason: an injected fault kept the reply from a process that lived
//     to store it.
//  3. A response is true: nil means accepted, and a success is committed.
//  4. Healthy work finishes promptly, even beside a tenant whose work never does.
//
// Start reading at world.run in world_test.go. See docs/contributing/testing.md for the commands.
package random
