// Package region assigns each caller (a user or account) a home Region that executes all of its
// requests. Without this, two asynchronously replicated Regions could both execute the same
// request.
//
//	fence := region.NewFenced(db, region.Fence{Here: "R1", Homes: region.Homes{Regions: []string{"R1", "R2"}}})
//	router, err := region.New(region.Config{Here: "R1", Home: fence.Home, Regions: addresses, Caller: signedIn})
//	http.Handle("/orders", router.Handler(orders))
//
// [Homes] maps callers to Regions and [Router] routes requests accordingly. [Fence] moves a caller
// so that two Regions never accept its requests at the same time. If the Regions share one database,
// [Directory] stores their list there and moves callers atomically. If each writes to its own
// replica, see https://github.com/retryproof/retryproof/blob/main/docs/library/scaling-out.md.
//
// This package is experimental: a minor release may redesign or remove it.
package region
