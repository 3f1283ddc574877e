package apptest

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/json"
	"math"
	"slices"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Secret is text that is encrypted in JSON, with a random nonce.
type Secret string

// MarshalJSON encrypts s.
func (s Secret) MarshalJSON() ([]byte, error) { return json.Marshal(Encrypt(string(s))) }

// UnmarshalJSON reverses MarshalJSON.
func (s *Secret) UnmarshalJSON(data []byte) error {
	var sealed []byte
	if err := json.Unmarshal(data, &sealed); err != nil {
		return err
	}
	text, err := Decrypt(sealed)
	*s = Secret(text)
	return err
}

func testCipher() cipher.AEAD {
	block, _ := aes.NewCipher(make([]byte, 32)) // neither call fails with this key size
	gcm, _ := cipher.NewGCMWithRandomNonce(block)
	return gcm
}

// Encrypt returns another ciphertext of text on each call.
func Encrypt(text string) []byte { return testCipher().Seal(nil, nil, []byte(text), nil) }

// Decrypt reverses [Encrypt].
func Decrypt(sealed []byte) (string, error) {
	text, err := testCipher().Open(nil, nil, sealed, nil)
	return string(text), err
}

// ColumnsWith returns each "table.column" of the library's tables, and of others, that contains marker
// as text or in base64. marker must be long enough not to occur by chance.
func (a *App) ColumnsWith(marker string, others ...*store.Schema) []string {
	a.Helper()
	forms := []string{marker}
	// Base64 encodes groups of three bytes, so the marker has one form for each alignment.
	for offset := range 3 {
		rest := marker[offset:]
		forms = append(forms, base64.StdEncoding.EncodeToString([]byte(rest[:len(rest)/3*3])))
	}

	var found []string
	for _, table := range append(retryproof.Tables(), others...) {
		rows, err := a.Database.Store.List(a.Context(), store.List{Table: table, Limit: math.MaxInt})
		a.Must(err)
		for _, row := range rows {
			for i, value := range row {
				if slices.ContainsFunc(forms, func(form string) bool { return strings.Contains(value.Text, form) }) {
					found = append(found, table.Name+"."+table.Columns[i].Name)
				}
			}
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}
