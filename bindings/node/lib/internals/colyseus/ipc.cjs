// Recognizes the messages and the timeout of Colyseus' calls between processes.
"use strict";

/** The reply that Colyseus takes for a timeout. */
const NO_ANSWER = [1, "ipc_timeout"];

/** Returns whether a message has the form of a call: a method, a request id and arguments. @param {unknown} data @returns {data is any[]} */
const isCall = (data) => Array.isArray(data) && typeof data[1] === "string";

/** @param {any[]} call */
const replyTopicOf = (call) => `ipc:${call[1]}`;

/** Returns whether a call creates a room. @param {any[]} call */
const isCreation = (call) => call[0] === undefined;

/** Returns the client's options in a call that reserves a seat or creates a room. @param {any[]} call */
const optionsOf = (call) => call[2]?.[1];

/** Returns whether a reply says that a room has no seat. @param {any} reply */
const isRefusal = (reply) => reply?.[0] === 0 && !reply[1];

/** Returns a reply. If `result` is a promise, Colyseus ends its timeout and waits for that. @param {unknown} result */
const successWith = (result) => [0, result];

/**
 * Returns whether a subscription is the one that Colyseus makes for the reply to a call. A wrapper of its callback names
 * that as `original`.
 *
 * @param {unknown} topic
 * @param {any} callback
 * @returns {topic is string}
 */
const isReplyListener = (topic, callback) =>
  typeof topic === "string" &&
  topic.startsWith("ipc:") &&
  String(callback?.original ?? callback).includes("IpcProtocol.SUCCESS");

/** Returns whether a callback is the one with which Colyseus takes the calls to a room or a process. @param {any} callback */
const isCallListener = (callback) => String(callback?.original ?? callback).includes("`ipc:${requestId}`");

/** Returns whether a message is a remote call that reserves a seat or, without a method, creates a room. @param {unknown} data */
const isJoinStep = (data) => isCall(data) && (data[0] === "_reserveSeat" || isCreation(data));

/** Returns whether a message is a call that reserves seats or creates a room. @param {unknown} data */
const takesPlace = (data) =>
  isCall(data) && (isJoinStep(data) || data[0] === null || data[0] === "_reserveMultipleSeats");

/** @param {unknown} data */
const isHealthCheck = (data) => isCall(data) && data[0] === "healthcheck";

/** Returns how long Colyseus waits for the replies to its own calls. */
const callTimeoutMs = () => (timeoutMs ??= Number(process.env.COLYSEUS_PRESENCE_SHORT_TIMEOUT) || 2_000);
/** @type {number | undefined} */
let timeoutMs;

/** Returns the request id of a call that reserves a seat. @param {any} message @returns {string | undefined} */
const reservationIdOf = (message) =>
  Array.isArray(message) && message[0] === "_reserveSeat" ? String(message[1]) : undefined;

/** Returns whether a reply is the node's report that nobody listens for the call. @param {any} reply */
const isUnheard = (reply) => Array.isArray(reply) && reply[0] === 1 && reply[1] === "ipc_timeout";

/** Returns whether a timer's callback gives up such a call. @param {unknown} callback */
const isIpcTimeout = (callback) => String(callback).includes("ipc_timeout");

module.exports = {
  NO_ANSWER,
  callTimeoutMs,
  isCall,
  isCallListener,
  isCreation,
  isHealthCheck,
  isIpcTimeout,
  isJoinStep,
  isRefusal,
  isReplyListener,
  isUnheard,
  optionsOf,
  replyTopicOf,
  reservationIdOf,
  successWith,
  takesPlace,
};
