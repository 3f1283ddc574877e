// Command record films both runs of the demo in Chromium, and writes them as an animated GIF.
// scripts/record-demo.sh runs it.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/chromedp/chromedp"
)

const (
	maxBytes   = 1_500_000
	frameEvery = 500 * time.Millisecond
	readTime   = 3 * time.Second // how long each run's result stays
	timeout    = 5 * time.Minute
)

// stepPlayback makes the page's playback advance once per frame instead of by the clock, so that a
// slow machine misses no hop. It also skips animations, which a frame would catch halfway.
const stepPlayback = `window.setInterval = (beat) => { window.beat = beat };
  window.clearInterval = () => { window.beat = undefined };
  document.styleSheets[0].insertRule('*, ::after { animation: none !important; transition: none !important }')`

// frame is a screenshot and the time for which it is shown.
type frame struct {
	png   []byte
	delay time.Duration
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: record URL FILE")
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(url, file string) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := awaitServer(ctx, url); err != nil {
		return fmt.Errorf("wait for the demo: %w", err)
	}

	frames, err := film(ctx, url)
	if err != nil {
		return err
	}
	data, err := encode(frames)
	if err != nil {
		return err
	}
	if len(data) >= maxBytes {
		return fmt.Errorf("the recording has %d bytes, but must stay under %d", len(data), maxBytes)
	}
	log.Printf("%s: %d frames, %d bytes", file, len(frames), len(data))
	return os.WriteFile(file, data, 0o644)
}

func awaitServer(ctx context.Context, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/readyz", nil)
	if err != nil {
		return err
	}
	ticker := time.NewTicker(frameEvery)
	defer ticker.Stop()
	for ctx.Err() == nil {
		if response, err := http.DefaultClient.Do(request); err == nil {
			_ = response.Body.Close()
			if response.StatusCode == http.StatusOK {
				return nil
			}
		}
		<-ticker.C
	}
	return ctx.Err()
}

// film opens the demo at url in headless Chromium, and returns screenshots of two runs. The first run
// has no idempotency key and takes effect three times. The second takes effect once.
func film(ctx context.Context, url string) ([]frame, error) {
	var options []chromedp.ExecAllocatorOption
	for _, flag := range []string{
		"headless", "no-sandbox", "disable-gpu", "disable-dev-shm-usage", "no-first-run",
		"disable-background-networking", "hide-scrollbars", "disable-lcd-text",
	} {
		options = append(options, chromedp.Flag(flag, true))
	}
	ctx, stopBrowser := chromedp.NewExecAllocator(ctx, options...)
	defer stopBrowser()
	ctx, closeTab := chromedp.NewContext(ctx)
	defer closeTab()
	if err := chromedp.Do(ctx, chromedp.EmulateViewport(1366, 768), chromedp.Navigate(url)); err != nil {
		return nil, err
	}

	if _, err := chromedp.Run(ctx, chromedp.Evaluate[int](stepPlayback)); err != nil {
		return nil, err
	}

	frames, err := filmUntil(ctx, `document.getElementById('total').textContent !== ''`)
	if err != nil {
		return nil, err
	}
	frames = frames[len(frames)-1:] // without the page's loading
	frames[0].delay = time.Second

	for _, scene := range []struct{ button, state, times string }{
		{"#keyless", "harm", "3 times"},
		{"#break", "absorbed", "once"},
	} {
		if err := chromedp.Do(ctx, chromedp.Click(chromedp.CSS(scene.button))); err != nil {
			return nil, err
		}
		more, err := filmUntil(ctx, fmt.Sprintf(
			`!document.querySelector('#path li:not([data-state=%s]), [aria-busy]') &&
			  ['charged', 'credited', 'notified'].every((id) => document.getElementById(id).textContent === %q)`,
			scene.state, scene.times))
		if err != nil {
			return nil, fmt.Errorf("after a click on %s: %w", scene.button, err)
		}
		frames = append(frames, more...)
	}
	return frames, nil
}

// filmUntil takes screenshots until a JavaScript condition holds.
func filmUntil(ctx context.Context, condition string) ([]frame, error) {
	var frames []frame
	ticker := time.NewTicker(frameEvery)
	defer ticker.Stop()
	for {
		done, err := chromedp.Run(ctx, chromedp.Evaluate[bool](`window.beat?.(); `+condition))
		if err != nil {
			return nil, err
		}
		shot, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
		if err != nil {
			return nil, err
		}
		if done {
			return append(frames, frame{shot, readTime}), nil
		}

		<-ticker.C
		frames = append(frames, frame{shot, frameEvery})
	}
}
