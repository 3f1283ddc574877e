package browsertest

import "testing"

func TestPhone_ShowsRespondingRegion(t *testing.T) {
	t.Parallel()
	home := startServer(t, "--region", "R1")
	away := startServer(t, "--region", "R2", "--home", "R1", "--regions", "R1="+home.URL+",R2=https://r2.example")
	p := openTab(t, away.URL)
	loseThenTapAgain(p)
	home.assertPayments(p.ctx, 1)
	p.await(`document.getElementById('a-region').textContent === 'R1'`)
	p.await(`document.querySelectorAll('#notes li').length === 1`)
	p.await(`document.getElementById('balance').textContent === '$150.00 (m1)'`)
}
