// An order API protected by gofiber's middleware with default settings.
package main

import (
	"log"
	"os"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/idempotency"
)

type order struct {
	ID       int    `json:"id"`
	Item     string `json:"item"`
	Quantity int    `json:"quantity"`
}

func main() {
	var mu sync.Mutex
	orders := []order{}
	app := fiber.New()
	app.Use(idempotency.New())
	app.Get("/orders", func(c fiber.Ctx) error {
		mu.Lock()
		defer mu.Unlock()
		return c.JSON(fiber.Map{"orders": orders})
	})
	app.Post("/orders", func(c fiber.Ctx) error {
		var o order
		if err := c.Bind().JSON(&o); err != nil {
			return fiber.NewError(fiber.StatusBadRequest, "no order")
		}
		time.Sleep(20 * time.Millisecond) // simulated database latency
		if _, err := os.Stat(os.Getenv("DOWN")); err == nil {
			return fiber.NewError(fiber.StatusInternalServerError, "the database is down")
		}
		mu.Lock()
		defer mu.Unlock()
		o.ID = len(orders) + 1
		orders = append(orders, o)
		return c.Status(fiber.StatusCreated).JSON(o)
	})
	log.Fatal(app.Listen("127.0.0.1:"+os.Getenv("PORT"), fiber.ListenConfig{DisableStartupMessage: true}))
}
