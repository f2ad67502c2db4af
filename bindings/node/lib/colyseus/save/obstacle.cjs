// The error for a room that cannot move.
"use strict";

const { QuorateError } = require("../../error.cjs");

class Obstacle extends QuorateError {
  /**
   * @param {string} text names the cause and a remedy
   * @param {boolean} [isPending] whether the cause is work that may end in a moment
   */
  constructor(text, isPending = false) {
    super("ERR", text);
    this.isPending = isPending;
  }
}

exports.Obstacle = Obstacle;
