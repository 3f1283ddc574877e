package stripe

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"

	"github.com/retryproof/retryproof/payments/psp"
)

// deniedAccount matches the account ID in Stripe's permission error. A restricted key usually may
// not read its own account, and that message is its only source for the ID.
var deniedAccount = regexp.MustCompile(`on account '(acct_\w+)'`)

// Account returns the account and mode of the API key. The ID is empty if the API withholds it or
// lacks the endpoint. If there is no response or the key is invalid, Account returns an error and
// the fields other than ID.
func (c *Client) Account(ctx context.Context) (psp.Account, error) {
	account := psp.Account{Mode: "test", Credential: fmt.Sprintf("%x", sha256.Sum256([]byte(c.host+" "+c.key)))}
	if c.live {
		account.Mode = "live"
	}

	// Send the request without stripe-go, which hides the status of a response that is not JSON. A
	// Stripe-compatible API that lacks this endpoint may return such a 404.
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.host+"/v1/account", http.NoBody)
	if err != nil {
		return account, err
	}
	request.Header.Set("Authorization", "Bearer "+c.key)

	response, err := c.http.Do(request)
	if err != nil {
		return account, lookupError(ctx, err)
	}
	defer func() { _ = response.Body.Close() }()

	var body struct {
		ID    string
		Error struct{ Message string }
	}
	err = json.NewDecoder(io.LimitReader(response.Body, 1<<20)).Decode(&body)

	switch status := response.StatusCode; {
	case status == http.StatusOK && err == nil:
		account.ID = body.ID
	case status == http.StatusForbidden: // a restricted key; Stripe's error may still name the account
		if match := deniedAccount.FindStringSubmatch(body.Error.Message); match != nil {
			account.ID = match[1]
		}
	case status != http.StatusNotFound:
		return account, fmt.Errorf("stripe: GET /v1/account: no account in the response with status %d", status)
	}
	return account, nil
}
