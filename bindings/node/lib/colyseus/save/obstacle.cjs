// The error for a room that cannot move.
"use strict";

const { QuorateError } = require("../../error.cjs");

class Obstacle extends QuorateError {
  /** @param {string} text names the cause and a remedy */
  constructor(text) {
    super("ERR", text);
  }
}

module.exports = { Obstacle };
