package proxy

import (
	"strings"
	"testing"
)

func TestMethodOverride_MatchesTheRouteOfThatMethod(t *testing.T) {
	t.Parallel()
	const form = "application/x-www-form-urlencoded"
	const multipart = "--b\r\nContent-Disposition: form-data; name=\"_method\"\r\n\r\npatch\r\n--b--\r\n"

	for name, c := range map[string]struct {
		query, header, contentType, body string
		orders                           int
	}{
		"form":        {contentType: form, body: "a=1&_method=patch", orders: 1},
		"multipart":   {contentType: "multipart/form-data; boundary=b", body: multipart, orders: 1},
		"JSON":        {contentType: "application/json", body: `{"_method": "PATCH"}`, orders: 1},
		"query":       {query: "?_method=PATCH", orders: 1},
		"header":      {header: "PATCH", orders: 1},
		"no route":    {contentType: form, body: "_method=delete", orders: 2},
		"no override": {contentType: form, body: "pay_method=patch&a=" + strings.Repeat("a", 5000), orders: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			p := start(t, s.URL, byAPIKey+"limits: {request_bytes: 2000}\nroutes: [{match: PATCH /orders}]")

			for range 2 {
				got := p.do("POST", p.url+"/orders"+c.query, c.body, "Idempotency-Key", long("k1"),
					"Authorization", "ann", "Content-Type", c.contentType, "X-HTTP-Method-Override", c.header)
				p.want(got, 201)
			}

			s.wantOrders(t, c.orders)
			for _, order := range s.all() {
				if order.Item != c.body {
					t.Errorf("got the body %q, want %q", order.Item, c.body)
				}
			}
		})
	}
}
