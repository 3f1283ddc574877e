//go:build integration

package browser

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// awaitStory waits until a branch is shown.
func (p *tab) awaitStory(branch string) {
	p.t.Helper()
	p.await(fmt.Sprintf(`document.getElementById('story').getAttribute('aria-busy') === 'false' && document.getElementById('branch').value === %q && new URLSearchParams(location.search).get('id') === %[1]q`, branch))
}

// awaitStep waits until an event is the current one everywhere on the page.
func (p *tab) awaitStep(n int) {
	p.t.Helper()
	p.await(fmt.Sprintf(`document.getElementById('now').textContent.startsWith('Event %d of') && document.getElementById('slider').value === '%[1]d' &&
	  document.querySelector('.row.current')?.dataset.n === '%[1]d' && document.querySelector('#events [aria-current]')?.dataset.n === '%[1]d'`, n))
}

// facts returns the text of the summary panel.
func (p *tab) facts() string {
	p.t.Helper()
	return strings.Join(strings.Fields(p.text("verdict")+" "+p.text("count")), " ")
}

// choose selects a branch from the drop-down list.
func (p *tab) choose(branch string) {
	p.t.Helper()
	p.run(fmt.Sprintf(`const b = document.getElementById('branch'); b.value = %q; b.dispatchEvent(new Event('change', { bubbles: true }))`, branch))
	p.awaitStory(branch)
}

// assertInView checks that the current event is scrolled into view.
func (p *tab) assertInView() {
	p.t.Helper()
	ok, err := evaluate[bool](p, `(() => { const b = document.getElementById('diagram').getBoundingClientRect();
	  return [...document.querySelectorAll('.row.current')].every((r) => { const c = r.getBoundingClientRect(); return c.top >= b.top && c.bottom <= b.bottom && c.left >= b.left && c.right <= b.right }) })()`)
	if err != nil || !ok {
		p.t.Errorf("the current event is outside the box: %v", err)
	}
}

// assertNoHorizontalScroll checks that the page itself does not scroll sideways.
func (p *tab) assertNoHorizontalScroll() {
	p.t.Helper()
	got, err := evaluate[int](p, `document.documentElement.scrollWidth - document.documentElement.clientWidth`)
	if err != nil || got > 0 {
		p.t.Errorf("the page is %d pixels too wide: %v", got, err)
	}
}

func TestStory_StepsThroughBranches(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story", chromedp.EmulateViewport(1440, 1000))
	p.awaitStory("main")
	p.awaitStep(1)
	for _, want := range []string{"1 charge $30.00", "1 credit $30.00", "no violations"} {
		if got := p.facts(); !strings.Contains(got, want) {
			t.Errorf("summary = %q, want %q", got, want)
		}
	}

	p.screenshot("story-first")
	p.click("play")
	p.await(`document.getElementById('slider').value >= 2`) // by itself, and it does not wait for the test
	p.click("play")
	p.await(`document.getElementById('play').textContent === 'Play'`)
	p.click("first", "next")
	p.awaitStep(2)
	p.do(chromedp.KeyEvent(kb.ArrowRight))
	p.awaitStep(3)
	p.do(chromedp.KeyEvent(kb.ArrowLeft))
	p.awaitStep(2)
	p.do(chromedp.KeyEvent(kb.End))
	p.awaitStep(20)
	p.assertInView()
	p.await(`document.getElementById('snapshot').textContent.includes('after 19') && document.getElementById('snapshot').textContent.includes('P6')`)
	p.do(chromedp.Focus(chromedp.CSS("#slider")), chromedp.KeyEvent(kb.Home))
	p.awaitStep(1)
	p.press("[data-snap=P2]")
	p.awaitStep(9)
	p.assertInView()
	if got := p.text("snapshot"); !strings.Contains(got, "UNKNOWN") {
		t.Errorf("snapshot after event 9 = %q, want UNKNOWN", got)
	}

	p.screenshot("story-wide")
	p.docsScreenshot("story", 1440, 1280, chromedp.CaptureScreenshot())

	p.choose("naive")
	p.awaitStep(1)
	for _, want := range []string{"2 charges", "double-charge", "$60.00"} {
		if got := p.facts(); !strings.Contains(got, want) {
			t.Errorf("summary of naive = %q, want %q", got, want)
		}
	}

	p.screenshot("story-naive")
	p.choose("six-ways")
	p.await(`document.querySelectorAll('#ways tbody tr').length === 7 && document.getElementById('picture').hidden`)
	p.screenshot("story-six-ways")
}

func TestStory_ShowsHarmBesideFix(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story?id=F2", chromedp.EmulateViewport(1366, 768))
	assertFigures := func(harm, fix string) {
		t.Helper()
		p.assert(fmt.Sprintf(`document.querySelector('#figures .harm dd').textContent === %q`, harm))
		p.assert(fmt.Sprintf(`document.querySelector('#figures .safe dd').textContent === %q`, fix))
		p.assert(`document.getElementById('verdict').matches('.failed')`)
		p.assertNoHorizontalScroll()
	}

	p.awaitStory("F2")
	assertFigures("credited $60.00", "credited $30.00")
	p.screenshot("story-harm")

	p.do(chromedp.EmulateViewport(390, 844))
	p.choose("no-inbox")
	assertFigures("credited $60.00", "credited $30.00")
	p.screenshot("story-harm-phone")

	p.do(chromedp.Navigate(s.URL + "/story?id=F2&amount=4200"))
	p.awaitStory("F2")
	assertFigures("credited $84.00", "credited $42.00")
}

func TestStory_ShowsEveryColumnAndWholeLabels(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story", chromedp.EmulateViewport(1366, 768))
	p.awaitStory("main")
	for _, branch := range []string{"F", "windows", "main"} {
		p.choose(branch)
		got, err := evaluate[[]string](p, `(() => {
		  const all = (selector, from = document) => [...from.querySelectorAll(selector)];
		  const box = (e) => e.getBoundingClientRect();
		  const [left, right] = [box(all('.times')[0]).right, box(all('#diagram')[0]).right];
		  const clipped = all('.actor, .label').filter((e) => box(e).left < left || box(e).right > right);
		  const overlapping = all('.actor').filter((e) => e.nextSibling && box(e).right > box(e.nextSibling).left);
		  const cut = all('.row').filter((r) => !r.firstChild.textContent.endsWith(all('.label', r).map((e) => e.textContent).join(' ')));
		  return [...clipped, ...overlapping, ...cut].map((e) => e.textContent);
		})()`)
		if err != nil || len(got) > 0 {
			t.Errorf("%s: not fully visible: %q, %v", branch, got, err)
		}
	}
}

func TestStory_AppliesAndValidatesParameters(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story?id=X&amount=4200")
	p.awaitStory("X")
	p.await(`document.getElementById('count').textContent.includes('$84.00') && document.getElementById('c-amount').value === '4200'`)
	set := func(name, value string) {
		p.run(fmt.Sprintf(`%s.value = %q`, p.awaitElement("#c-"+name), value))
	}

	set("retry_at", "3000") // before the key expires
	p.click("run")
	p.await(`document.getElementById('count').textContent.includes('1 charge') && location.search.includes('retry_at=3000')`)
	p.click("defaults")
	p.await(`document.getElementById('count').textContent.includes('$60.00') && location.search === '?id=X'`)

	set("deadline", "soon")
	p.click("run")
	p.await(`document.getElementById('trouble').textContent.match(/^deadline: .*"soon"/) !== null && document.activeElement.id === 'c-deadline' && document.activeElement.getAttribute('aria-invalid') === 'true'`)
	p.screenshot("story-trouble")
	set("deadline", "4")
	p.click("run")
	p.await(`document.getElementById('trouble').textContent === '' && !document.querySelector('[aria-invalid]') && location.search.includes('deadline=4')`)
}

func TestStory_FitsNarrowDarkScreen(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story", dark(), chromedp.EmulateViewport(360, 740))
	for _, branch := range []string{"main", "X", "naive", "six-ways"} {
		if branch != "main" {
			p.choose(branch)
		}
		p.awaitStory(branch)
		p.assertNoHorizontalScroll()
	}

	p.choose("main")
	p.awaitStep(1)
	p.do(chromedp.KeyEvent(kb.End))
	p.awaitStep(20)
	p.assertNoHorizontalScroll()
	scrolls, err := evaluate[bool](p,
		`document.getElementById('diagram').scrollWidth > document.getElementById('diagram').clientWidth`)
	if err != nil || !scrolls {
		t.Errorf("the diagram does not scroll inside its box: %v", err)
	}

	p.screenshot("story-narrow")
	p.do(chromedp.EmulateViewport(320, 740))
	p.assertNoHorizontalScroll()
	wide, err := evaluate[float64](p,
		`document.querySelector('#events tbody td:last-child').getBoundingClientRect().width`)
	if err != nil || wide < 240 {
		t.Errorf("the description is %v pixels wide of 320, want at least 240: %v", wide, err)
	}
	p.screenshot("story-320")
}

// Screen readers need non-empty table headers and unique landmark names.
func TestStory_HeadersAndLandmarksAreNamed(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story")
	for _, branch := range []string{"main", "six-ways"} {
		if branch != "main" {
			p.choose(branch)
		}
		p.awaitStory(branch)
		got, err := evaluate[[]string](p, `(() => {
		  const empty = [...document.querySelectorAll('th')].filter((e) => !e.textContent.trim()).map((e) => 'an empty header in ' + e.closest('table').id);
		  const name = (e) => e.ariaLabel ?? document.getElementById(e.getAttribute('aria-labelledby'))?.textContent;
		  const names = [...document.querySelectorAll('section[aria-labelledby], section[aria-label], [role=region]')].filter((e) => e.getClientRects().length).map(name);
		  return empty.concat(names.filter((n, i) => !n || names.indexOf(n) !== i).map((n) => 'landmark ' + n));
		})()`)
		if err != nil {
			t.Fatal(err)
		}
		if len(got) > 0 {
			t.Errorf("%s: got %v, want none", branch, got)
		}
	}
}

func TestPages_LinkToEachOther(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	p.follow(`a[href="/story"]`)
	p.awaitStory("main")
	p.follow(`a[href="/"]`)
	p.await(`document.getElementById('pay') !== null`)
}

func TestStory_ShowsOnlyWhatTheBranchHasRun(t *testing.T) {
	t.Parallel()
	p := openTab(t, startServer(t).URL+"/story")
	p.awaitStory("main")
	for branch, want := range map[string]string{
		"R":      "Card,Merchant,Notifications", // its zero is a lost notification
		"naive":  "Card",
		"S-main": "Card",
		"window": "Notifications",
		"email":  "",
	} {
		p.choose(branch)
		p.wantPage("story-facts-"+branch, "#count", `texts('#count dt')`, want)
	}

	const showsResult = `document.getElementById('figures').checkVisibility()`
	p.run(`document.getElementById('c-deadline').value = 'soon', branch.value = 'X', branch.dispatchEvent(new Event('change'))`)
	p.await(`trouble.textContent.includes('soon')`)
	p.assert(`!` + showsResult + ` && moral.textContent === ''`)
	p.screenshot("story-not-run")

	p.run(`window.working = fetch, window.fetch = () => Promise.reject(new TypeError('Failed to fetch'))`)
	p.click("defaults")
	p.await(`trouble.textContent.includes('cannot be reached')`)
	p.run(`window.fetch = working`)
	p.await(showsResult + ` && trouble.textContent === ''`)
}

func TestStory_PanelsAgreeWithTheirBranch(t *testing.T) {
	t.Parallel()
	p := openTab(t, startServer(t).URL+"/story")
	p.awaitStory("main")
	for branch, condition := range map[string]string{
		"no-inbox": `text('#story').includes('no inbox row') && !/(?<!no )inbox row/.test(text('#story'))`,
		"window":   `text('#figures .harm dd') === 'reminders 2' && text('#count').includes('2 shown')`,
		"naive":    `text('#figures .safe a') === 'D-void' && text('#moral').includes('void')`,
	} {
		p.choose(branch)
		p.assert(`((text) => ` + condition + `)((selector) => document.querySelector(selector).textContent)`)
		p.screenshot("story-agrees-" + branch)
	}
}
