package checkurl

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"testing"
)

func TestReadResponse_DecodesGzip(t *testing.T) {
	t.Parallel()
	wire := bytes.NewBufferString("HTTP/1.1 201 Created\r\nContent-Encoding: gzip\r\n\r\n")
	writer := gzip.NewWriter(wire)
	_, _ = writer.Write([]byte(`{"id":7}`))
	_ = writer.Close()

	got, err := readResponse(bufio.NewReader(wire), nil)
	if err != nil || string(got.body) != `{"id":7}` {
		t.Errorf("got %q, %v; want the plain body", got.body, err)
	}
}
