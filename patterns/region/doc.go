// Package region gives each caller one home Region, where all of their requests run. Two Regions that copy
// their records to each other some time later could otherwise both run one request.
//
//	homes := region.Homes{Regions: []string{"R1", "R2"}}
//	router, err := region.New(region.Config{Here: "R1", Homes: homes, Regions: addresses, Caller: signedIn})
//	http.Handle("/orders", router.Handler(orders))
//
// [Homes] says where a caller is at home, [Router] brings requests there, and [Fence] moves a caller from one
// Region to another without a moment in which two accept their requests.
//
// A crash leaves nothing behind but a caller on the move, whom no Region accepts until the move is finished.
package region
