-- name: Pay :execrows
UPDATE accounts SET balance = balance - @amount WHERE name = @name AND balance >= @amount;

-- name: InsertOrder :one
INSERT INTO orders (account, item, amount) VALUES ($1, $2, $3) RETURNING id;
