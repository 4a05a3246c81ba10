// Express and Fastify receivers in their default configuration. Each prints its port, and then one line of JSON for each
// request, with what its handler received. `receivers.py` runs this file.
const { HTTP } = require("cloudevents");
const express = require("express");
const fastify = require("fastify");

const print = (value) => console.log(JSON.stringify(value));

function report({ headers, body }) {
  const event = headers["ce-id"] && HTTP.toEvent({ headers, body });
  print({ body: body ?? null, binary: event ? { id: event.id, data: event.data } : null });
}

if (process.argv[2] === "express") {
  const app = express().use(express.json());
  app.post("/", (request, response) => {
    report(request);
    response.end();
  });
  const server = app.listen(0, "127.0.0.1", () => print(server.address().port));
} else {
  const app = fastify();
  app.post("/", (request, reply) => {
    report(request);
    reply.send();
  });
  app.listen({ host: "127.0.0.1", port: 0 }, () => print(app.server.address().port));
}
