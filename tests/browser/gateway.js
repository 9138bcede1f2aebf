// Calls of a member's JSON gateway.
import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { text } from "node:stream/consumers";

/** @param {string | Buffer} bytes */
export const base64 = (bytes) => Buffer.from(bytes).toString("base64");

/**
 * @param {string} member its client URL
 * @param {string} method such as `kv/put`
 * @param {object} fields
 * @param {string} [localAddress] the client's own address
 */
export async function call(member, method, fields, localAddress) {
  const sent = request(new URL(`/v3/${method}`, member), { method: "POST", localAddress, agent: false });
  const [response] = await once(sent.end(JSON.stringify(fields)), "response");
  const body = await text(response);
  assert.equal(response.statusCode, 200, body);
  return JSON.parse(body);
}
