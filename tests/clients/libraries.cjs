// Tests the Twilio and CloudEvents libraries for Node.js against a node with Twilio's event types loaded.
// `libraries.py` runs this file.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const { text } = require("node:stream/consumers");
const { after, before, test } = require("node:test");
const { CloudEvent, HTTP } = require("cloudevents");
const twilio = require("twilio");

const { NODE_URL, ACCOUNT, TOKEN } = process.env;
const [SENT, FAILED] = ["com.twilio.messaging.message.sent", "com.twilio.messaging.message.failed"];
const authorization = `Basic ${btoa(`${ACCOUNT}:${TOKEN}`)}`;

function eventsOf(token) {
  const client = twilio(ACCOUNT, token);
  client.events.baseUrl = NODE_URL;
  return client.events.v1;
}
const events = eventsOf(TOKEN);
const receiver = http.createServer(async (request, response) => {
  receiver.emit("received", request, await text(request));
  response.end();
});
const origin = () => `http://127.0.0.1:${receiver.address().port}`;
const sink = (sinkType = "webhook", sinkConfiguration = { destination: `${origin()}/hook` }) =>
  events.sinks.create({ description: "A sink", sinkType, sinkConfiguration });
const subscribe = (sinkSid, ...types) =>
  events.subscriptions.create({ description: "Messages", sinkSid, types: types.map((type) => ({ type })) });
const assertRejected = (status, code, call) => assert.rejects(call, { status, code });

before(() => once(receiver.listen(0, "127.0.0.1").unref(), "listening"));
after(() => receiver.close());

test("types and schemas", async () => {
  const schemaId = (await events.eventTypes(SENT).fetch()).schemaId;
  assert.equal((await events.eventTypes.list({ schemaId, pageSize: 2 })).length, 5);
  assert.equal((await events.schemas(schemaId).fetch()).latestVersion, 7);
  assert.equal((await events.schemas(schemaId).versions.list({ limit: 2000 })).length, 7);
  const { raw } = await events.schemas(schemaId).versions(4).fetch();
  assert.ok((await (await fetch(raw)).json()).properties.messageSid);
  await assertRejected(404, 91104, events.eventTypes("none").fetch());
  await assertRejected(404, 20404, events.schemas("None").fetch());
  await assertRejected(401, 20003, eventsOf("wrong").eventTypes(SENT).fetch());
});

test("sinks", async () => {
  const { sid } = await sink();
  assert.equal((await events.sinks(sid).update({ description: "Renamed" })).description, "Renamed");
  assert.equal((await events.sinks(sid).fetch()).sinkConfiguration.method, "post");
  assert.deepEqual((await events.sinks.list({ inUse: false })).map((one) => one.sid), [sid]);
  const [[request, body]] = await Promise.all([once(receiver, "received"), events.sinks(sid).sinkTest.create()]);
  assert.ok(twilio.validateRequestWithBody(TOKEN, request.headers["x-twilio-signature"], origin() + request.url, body));
  assert.equal((await events.sinks(sid).sinkValidate.create({ testId: JSON.parse(body).data.test_id })).result, "valid");
  assert.ok(await events.sinks(sid).remove());
  await assertRejected(404, 91001, events.sinks(sid).fetch());
  await assertRejected(400, 91006, events.sinks("DG1").fetch());
  await assertRejected(400, 91000, sink("email", { to: "someone@example.com" }));
  const segment = await sink("segment", { write_key: "key" });
  await assertRejected(400, 91101, subscribe(segment.sid, "com.twilio.error-logs.error.logged"));
});

test("subscriptions, and CloudEvents in both modes", async () => {
  const sinkSid = (await sink()).sid;
  await assertRejected(400, 91103, subscribe(sinkSid));
  await assertRejected(400, 91101, subscribe(sinkSid, SENT, SENT));
  await assertRejected(400, 91104, subscribe(sinkSid, "none"));
  const one = events.subscriptions((await subscribe(sinkSid, SENT)).sid);
  await one.update({ description: "Renamed" });
  assert.equal((await one.fetch()).description, "Renamed");
  assert.equal((await events.subscriptions.list({ sinkSid })).length, 1);
  assert.equal((await one.subscribedEvents.create({ type: FAILED })).schemaVersion, 7);
  await one.subscribedEvents(FAILED).update({ schemaVersion: 3 });
  assert.equal((await one.subscribedEvents(FAILED).fetch()).schemaVersion, 3);
  assert.ok(await one.subscribedEvents(FAILED).remove());
  assert.equal((await one.subscribedEvents.list()).length, 1);
  for (const mode of [HTTP.binary, HTTP.structured]) {
    const data = { messageSid: "SM1", from: "+1", to: "+2", messageStatus: "SENT" };
    const event = new CloudEvent({ type: SENT, source: "/messages", data });
    const [{ headers, body }, received] = [mode(event), once(receiver, "received")];
    assert.equal((await fetch(`${NODE_URL}/events`, { method: "POST", headers: { ...headers, authorization }, body })).status, 200);
    // The timer also keeps the process alive, because the receiver is unreferenced.
    const deadline = setTimeout(() => receiver.emit("error", new Error("no event arrived")), 60_000);
    const arrived = new CloudEvent(JSON.parse((await received)[1]));
    clearTimeout(deadline);
    assert.deepEqual([arrived.id, arrived.data], [event.id, data]);
  }
  assert.ok(await one.remove());
  await assertRejected(404, 91102, one.fetch());
});

test("requests sent by the n8n trigger node", async () => {
  const call = async (method, path, form) => {
    const body = form && new URLSearchParams(form);
    const response = await fetch(`${NODE_URL}/v1/${path}`, { method, headers: { authorization }, body });
    return response.status === 204 ? null : response.json();
  };
  const destination = `${origin()}/webhook/7F3a/webhook`;
  assert.ok((await call("GET", "Types?PageSize=200")).types.some(({ type }) => type === SENT));
  const SinkConfiguration = `{ "destination": "${destination}", "method": "POST" }`;
  const { sid } = await call("POST", "Sinks", { Description: "n8n", SinkConfiguration, SinkType: "webhook" });
  const created = await call("POST", "Subscriptions", { Description: "n8n", Types: `{ "type": "${SENT}" }`, SinkSid: sid });
  assert.equal((await call("GET", "Sinks")).sinks.find((one) => one.sink_configuration.destination === destination).sid, sid);
  // n8n tries to delete the sink first. Twilio also rejects that.
  assert.equal((await call("DELETE", `Sinks/${sid}`)).code, 91007);
  assert.equal(await call("DELETE", `Subscriptions/${created.sid}`), null);
});
