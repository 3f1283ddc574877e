package main

import (
	"bytes"
	"image"
	"image/color"
	"image/draw"
	"image/gif"
	"image/png"
	"maps"
	"slices"
	"time"
)

// encode returns the frames as a GIF. To keep it small, unchanged pixels are transparent.
func encode(frames []frame) ([]byte, error) {
	var film gif.GIF
	previous := &image.RGBA{}
	for _, f := range frames {
		decoded, err := png.Decode(bytes.NewReader(f.png))
		if err != nil {
			return nil, err
		}
		current := image.NewRGBA(decoded.Bounds())
		draw.Draw(current, current.Rect, decoded, image.Point{}, draw.Src)

		if changed := difference(previous, current); !changed.Rect.Empty() {
			film.Image = append(film.Image, changed)
			film.Disposal = append(film.Disposal, gif.DisposalNone)
			film.Delay = append(film.Delay, 0)
		}
		film.Delay[len(film.Delay)-1] += int(f.delay / (10 * time.Millisecond))
		previous = current
	}

	var out bytes.Buffer
	err := gif.EncodeAll(&out, &film)
	return out.Bytes(), err
}

// difference returns the pixels of current that differ from previous, as a GIF frame that is cropped to
// them. Its other pixels are transparent.
func difference(previous, current *image.RGBA) *image.Paletted {
	var box image.Rectangle
	pixels := map[color.RGBA][]image.Point{}
	for y := range current.Rect.Dy() {
		for x := range current.Rect.Dx() {
			if c := current.RGBAAt(x, y); c != previous.RGBAAt(x, y) {
				pixels[c] = append(pixels[c], image.Pt(x, y))
				box = box.Union(image.Rect(x, y, x+1, y+1))
			}
		}
	}

	// A GIF's palette has at most 256 entries, and entry 0 is transparent. The next 95 entries keep the
	// most common colors exact, so that flat areas match from one frame to the next. After that, a color
	// gets an entry only if no similar one, with the same upper four bits in each channel, has one.
	colors := slices.SortedFunc(maps.Keys(pixels), func(a, b color.RGBA) int {
		return len(pixels[b]) - len(pixels[a])
	})
	palette := color.Palette{color.Transparent}
	taken := map[[3]uint8]bool{}
	for _, c := range colors {
		shade := [3]uint8{c.R >> 4, c.G >> 4, c.B >> 4}
		if len(palette) < 96 || len(palette) < 256 && !taken[shade] {
			palette = append(palette, c)
			taken[shade] = true
		}
	}

	out := image.NewPaletted(box, palette)
	for _, c := range colors {
		index := uint8(1 + palette[1:].Index(c))
		for _, p := range pixels[c] {
			out.SetColorIndex(p.X, p.Y, index)
		}
	}
	return out
}
