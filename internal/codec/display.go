package codec

import (
	"fmt"
	"strconv"
	"unicode/utf8"

	"github.com/retryproof/retryproof/internal/httpx"
)

// maxDisplayed is the number of bytes that Display shows.
const maxDisplayed = 16 << 10

// Display converts a stored value to text for an operator. It decodes stored HTTP responses,
// quotes other binary data, and truncates the text to 16 KiB.
func Display(data []byte) string {
	if response, err := httpx.DecodeStored(data); err == nil {
		data = response.Text()
	}

	text := string(data[:min(len(data), maxDisplayed)])
	if !utf8.Valid(data) {
		text = strconv.Quote(text)
	}
	if len(data) > maxDisplayed {
		text = fmt.Sprintf("%s… (%d bytes in total)", string([]rune(text)), len(data))
	}
	return text
}
