package checkurl

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/retryproof/retryproof/cmd/internal/textfile"
)

const formType = "application/x-www-form-urlencoded"

// dataFlag is one of curl's flags that add to the request body, with its value.
type dataFlag struct{ name, value string }

// AfterApply is called by kong. It collects the body's flags in the order of the command line.
func (c *Command) AfterApply(parsed *kong.Context) error {
	values := map[string][]string{
		"data":           c.Data,
		"data-raw":       c.DataRaw,
		"data-binary":    c.DataBinary,
		"data-urlencode": c.Encoded,
		"json":           c.JSON,
	}

	c.data = nil
	for _, step := range parsed.Path {
		if step.Flag == nil || len(values[step.Flag.Name]) == 0 {
			continue
		}
		name := step.Flag.Name
		c.data = append(c.data, dataFlag{name, values[name][0]})
		values[name] = values[name][1:]
	}
	return nil
}

// body joins the values of the body's flags, as curl does. contentType is that of the request, if it is set.
func (c *Command) body(contentType string) (string, error) {
	var body strings.Builder
	for i, flag := range c.data {
		text, path, err := flag.read()
		if err != nil {
			return "", fmt.Errorf("--%s: %w", flag.name, err)
		}

		// A file that is the whole body is checked here, while its errors can still have a line.
		if path != "" && len(c.data) == 1 {
			if err := checkBody(text, contentType); err != nil {
				return "", fmt.Errorf("--%s: %s: %w", flag.name, path, err)
			}
		}
		if path != "" && flag.name == "data" {
			text = withoutLineBreaks(text)
		}

		if i > 0 && flag.name != "json" {
			body.WriteString("&")
		}
		body.WriteString(text)
	}
	return body.String(), nil
}

// read returns the flag's part of the body, and the file that it came from, if any.
func (f dataFlag) read() (text, path string, err error) {
	if f.name == "data-urlencode" {
		text, err = encodeField(f.value)
		return text, "", err
	}

	path, isFile := strings.CutPrefix(f.value, "@")
	if !isFile || f.name == "data-raw" {
		return f.value, "", nil
	}

	read := textfile.Read
	if f.name == "data-binary" {
		read = textfile.ReadBytes
	}
	data, err := read(path, textfile.MaxData)
	return string(data), path, err
}

// encodeField converts the value of --data-urlencode: TEXT, =TEXT, NAME=TEXT, @FILE or NAME@FILE.
func encodeField(field string) (string, error) {
	name, value := "", field
	if before, after, named := strings.Cut(field, "="); named {
		name, value = before, after
	} else if before, path, isFile := strings.Cut(field, "@"); isFile {
		text, err := textfile.Read(path, textfile.MaxData)
		if err != nil {
			return "", err
		}
		name, value = before, string(text)
	}
	return strings.TrimPrefix(name+"="+escapeForm(value), "="), nil
}

// escapeForm percent-encodes a form value, but leaves the placeholders intact.
func escapeForm(value string) string {
	restore := strings.NewReplacer(
		url.QueryEscape(uniqueMark), uniqueMark,
		url.QueryEscape(keyMark), keyMark,
		url.QueryEscape(preparedMark), preparedMark,
	)
	return restore.Replace(url.QueryEscape(value))
}

func withoutLineBreaks(text string) string {
	return strings.NewReplacer("\r", "", "\n", "").Replace(text)
}

// inDir returns path, starting at dir if it is relative.
func inDir(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// readBody returns the body in a setting, whose text may be @FILE. A form loses the file's line breaks,
// which would end up in its values.
func (r *recipe) readBody(field, text string) string {
	path, isFile := strings.CutPrefix(text, "@")
	if !isFile {
		return text
	}

	path = inDir(r.dirOf(field), path)
	data, err := textfile.Read(path, textfile.MaxData)
	r.source.Check(field, err)

	body := string(data)
	if err := checkBody(body, r.Headers["Content-Type"]); err != nil {
		r.source.Check(field, fmt.Errorf("%s: %w", path, err))
	}
	if strings.HasPrefix(cmp.Or(r.Headers["Content-Type"], defaultType(body)), formType) {
		return withoutLineBreaks(body)
	}
	return body
}

// defaultType returns the Content-Type of a body for which the user has given none.
func defaultType(body string) string {
	if json.Valid([]byte(withPreparedNumber(body))) {
		return "application/json"
	}
	return formType // as curl does
}

// withPreparedNumber replaces {prepared} with a stand-in that is valid JSON even without quotes.
func withPreparedNumber(body string) string {
	return strings.ReplaceAll(body, preparedMark, preparedNumber)
}

// jsonStart matches the start of a JSON object, also in a list, or after comments or a Markdown fence.
var jsonStart = regexp.MustCompile("^([\\s\uFEFF[]|(//|#|```).*\n|(?s:/\\*.*?\\*/))*\\{")

// jsonType matches the Content-Type of one JSON value, and so not application/jsonl.
var jsonType = regexp.MustCompile(`[/+]json\s*(;|$)`)

// checkBody rejects misspelled placeholders, and malformed JSON where JSON is evidently intended.
func checkBody(body, contentType string) error {
	body = withPreparedNumber(body)
	if err := checkPlaceholders(body); err != nil {
		return err
	}

	declared := jsonType.MatchString(contentType)
	implied := contentType == "" && jsonStart.MatchString(strings.ReplaceAll(body, uniqueMark, "x"))
	meantAsJSON := declared || implied
	if body == "" || !meantAsJSON {
		return nil
	}
	if err := textfile.CheckEncoding([]byte(body)); err != nil {
		return err
	}
	return textfile.CheckJSON([]byte(body))
}
