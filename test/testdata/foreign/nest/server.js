// An order API protected by @node-idempotency/nestjs with default settings.
// The decorators are called by hand, so that it needs no compiler.
require('reflect-metadata');
const fs = require('node:fs');
const { Body, Controller, Get, InternalServerErrorException, Module, Post } = require('@nestjs/common');
const { NestFactory } = require('@nestjs/core');
const { Idempotent, NodeIdempotencyModule } = require('@node-idempotency/nestjs');
const { StorageAdapterEnum } = require('@node-idempotency/shared');

const all = [];
class Orders {
  list() {
    return { orders: all };
  }

  async create(body) {
    await new Promise((done) => setTimeout(done, 20)); // simulated database latency
    if (fs.existsSync(process.env.DOWN)) throw new InternalServerErrorException('the database is down');
    const order = { ...body, id: all.length + 1 };
    all.push(order);
    return order;
  }
}
const decorate = (name, ...decorators) => {
  for (const d of decorators) d(Orders.prototype, name, Object.getOwnPropertyDescriptor(Orders.prototype, name));
};
decorate('list', Get());
decorate('create', Idempotent(), Post());
Body()(Orders.prototype, 'create', 0);
Controller('orders')(Orders);

class Shop {}
Module({
  imports: [NodeIdempotencyModule.forRootAsync({ storage: { adapter: StorageAdapterEnum.memory } })],
  controllers: [Orders],
})(Shop);
NestFactory.create(Shop, { logger: false }).then((app) => app.listen(process.env.PORT, '127.0.0.1'));
