// Package routers mounts a transactional route in chi, gin and echo. Each function takes the
// application's existing authentication middleware and handler. The guide is
// https://github.com/retryproof/retryproof/blob/main/docs/library/routers.md.
package routers

import (
	"net/http"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	"github.com/jackc/pgx/v5"
	"github.com/labstack/echo/v5"

	"github.com/retryproof/retryproof"
	retryecho "github.com/retryproof/retryproof/contrib/echo"
	retrygin "github.com/retryproof/retryproof/contrib/gin"
	"github.com/retryproof/retryproof/idempotency"
)

// Chi returns a chi router that runs POST /orders in a transaction, once per idempotency key.
// userID verifies the request's credentials and returns the user's ID.
func Chi(client *retryproof.Client[pgx.Tx], userID func(*http.Request) (string, error), createOrder http.HandlerFunc) http.Handler {
	keys := idempotency.New(client, idempotency.Config{Caller: userID})

	router := chi.NewRouter()
	router.Route("/orders", func(r chi.Router) {
		r.With(keys.TxMiddleware(idempotency.Serializable)).Post("/", createOrder)
	})
	return router
}

// Gin returns a gin router that runs POST /orders in a transaction, once per idempotency key.
// authenticate must store the verified user's ID in the gin context under "userID".
func Gin(client *retryproof.Client[pgx.Tx], authenticate, createOrder gin.HandlerFunc) http.Handler {
	router := gin.New()
	router.ContextWithFallback = true // required: *gin.Context then carries the transaction

	userID := func(c *gin.Context) (string, error) { return c.GetString("userID"), nil }
	keys := idempotency.New(client, idempotency.Config{Caller: retrygin.Caller(router, userID)})

	router.Use(gin.Recovery(), authenticate)
	router.POST("/orders", retrygin.Tx(keys, idempotency.Serializable), createOrder)
	return router
}

// Echo returns an echo router that runs POST /orders in a transaction, once per idempotency key.
// authenticate must store the verified user's ID in the echo context under "userID".
func Echo(client *retryproof.Client[pgx.Tx], authenticate echo.MiddlewareFunc, createOrder echo.HandlerFunc) http.Handler {
	userID := func(c *echo.Context) (string, error) { return echo.ContextGet[string](c, "userID") }
	keys := idempotency.New(client, idempotency.Config{Caller: retryecho.Caller(userID)})

	e := echo.New()
	e.Use(authenticate)
	e.POST("/orders", createOrder, retryecho.Tx(keys, idempotency.Serializable))
	return e
}
