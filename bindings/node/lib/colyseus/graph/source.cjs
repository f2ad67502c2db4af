// Answers questions about the source text of this process' own functions and classes.
// It does not parse. Where a pattern is unsure, it finds too much, which makes a save larger or keeps a room where it is.
"use strict";

const { createHash } = require("node:crypto");

const NAME = "[\\p{ID_Start}_$][\\p{ID_Continue}$]*";
const VARIABLES = new RegExp(`(?<![\\p{ID_Continue}$#]|[^.]\\.)${NAME}`, "gu");
const WORDS = new RegExp(NAME, "gu");
const ARROW = new RegExp(`^(async\\s*)?(\\(|${NAME}\\s*=>)`, "u");
const FIELDS = new RegExp(
  `(?:this\\.|[;{}\\n]\\s*)(#?${NAME})\\s*=(?![=>])\\s*(?=([^;\\n]*))|\\(this,\\s*"(${NAME})",\\s*(?=([^;\\n]*)\\))`,
  "gu",
);

/** The methods behind the wrappers that this package has put on prototypes. @type {WeakMap<Function, Function>} */
const wrapped = new WeakMap();

/** @param {Function} callback @returns {string} */
const textOf = (callback) => Function.prototype.toString.call(callback);

/** @param {string | Buffer} text */
const digestOf = (text) => createHash("sha256").update(text).digest("hex").slice(0, 16);

/** @param {string} text */
const isNative = (text) => /\{\s*\[native code\]\s*\}$/.test(text.slice(-40));

/** @param {string} text */
const isArrow = (text) => ARROW.test(text);

/** Returns the words that may be variables. @param {string} text @returns {Set<string>} */
const variablesIn = (text) => new Set(text.match(VARIABLES));

/** Returns all words, with the names of properties. @param {string} text @returns {Set<string>} */
const wordsIn = (text) => new Set(text.match(WORDS));

/** @param {string} name */
const wordPattern = (name) => `(?<![\\w$.#])${name.replaceAll("$", "\\$")}(?![\\w$])`;

/** Returns whether a variable may get another value after its declaration. @param {string} text @param {string} name */
function assigns(text, name) {
  const word = wordPattern(name);
  const undeclared = "(?<!\\b(?:const|let|var)\\s*)";
  const forms = [
    `${undeclared}${word}\\s*(?:[-+*/%&|^?]{0,2}|<<|>>>?)=(?![=>])`,
    `${word}\\s*(?:\\+\\+|--)`,
    `(?:\\+\\+|--)\\s*${word}(?![.[])`,
    `(?:[;{}(>\\n]\\s*\\[|\\(\\s*\\{)[^;=()]*${word}[^;=()]*[\\]}]\\s*=(?![=>])`,
  ];
  return new RegExp(forms.join("|")).test(text);
}

/** Returns whether the text uses the value of `name++`, as code that hands out ids does. @param {string} text @param {string} name */
const countsWith = (text, name) =>
  new RegExp(`(?:[=(:+]|\\$\\{|return|=>)\\s*(?:${wordPattern(name)}\\+\\+|\\+\\+${wordPattern(name)})`).test(text);

/** Returns whether the text asks if a variable is set, as code that makes a service at its first use does. @param {string} text @param {string} name */
const setsOnce = (text, name) =>
  new RegExp(
    `!${wordPattern(name)}|${wordPattern(name)}\\s*(\\?\\?|\\|\\||[!=]=)|if\\s*\\(${wordPattern(name)}\\)`,
  ).test(text);

/** Returns the methods and accessors of a prototype, or the static ones of a class. @param {any} holder @returns {Array<[string, Function]>} */
function methodsOf(holder) {
  return Object.entries(Object.getOwnPropertyDescriptors(holder ?? {})).flatMap(([name, { value, get, set }]) => {
    /** @type {Array<[string, any]>} */
    const all = [
      [name, wrapped.get(value) ?? value],
      [`get ${name}`, get],
      [`set ${name}`, set],
    ];
    return name === "constructor" ? [] : all.filter(([, method]) => typeof method === "function");
  });
}

/** Returns the fields that a class declares or its constructor sets, each with the rest of its statement. @param {Function} Class */
function initializersOf(Class) {
  const text = methodsOf(Class.prototype).reduce(
    (rest, [, method]) => rest.replace(textOf(method), ";"),
    textOf(Class),
  );
  return new Map([...text.matchAll(FIELDS)].map((found) => [found[1] ?? found[3], found[2] ?? found[4]]));
}

/** Returns the private names that a class uses. @param {Function} Class */
const privateNamesOf = (Class) => [...new Set(textOf(Class).match(/(?<=\.)#[\w$]+/g))];

/** Returns the field that is given the function, or its timer, as in `this.turn = setTimeout(HERE`. @param {string} outer @param {string} text */
function fieldsGiven(outer, text) {
  const given = /(?:(?:this\.|[;{}\n]\s*)([\w$]+)\s*=|\(this,\s*"([\w$]+)",)\s*(?:\/\*[^*]*\*\/\s*|[\w$.]+\(\s*)*$/;
  return outer
    .split(text)
    .slice(0, -1)
    .flatMap((before) => given.exec(before.slice(-200))?.slice(1).filter(Boolean) ?? []);
}

/** Returns the whole expression in `outer` that has this length and digest. @param {string} outer @param {number} length @param {string} digest */
function findByDigest(outer, length, digest) {
  for (let end = length; end <= outer.length; end++) {
    const isWhole = outer[end - 1] === "}" || /^[ \t]*([,;:)}\]\r\n]|\/[/*]|$)/.test(outer.slice(end, end + 40));
    if (isWhole && digestOf(outer.slice(end - length, end)) === digest) return outer.slice(end - length, end);
  }
  return undefined;
}

/** Returns the start of a function's text, for a warning. @param {Function} callback */
function excerpt(callback) {
  const text = textOf(callback).replace(/\s+/g, " ");
  if (isNative(text)) return callback.name || "that resolves a promise";
  return `\`${text.length > 60 ? `${text.slice(0, 60)}…` : text}\``;
}

module.exports = {
  assigns,
  countsWith,
  digestOf,
  excerpt,
  fieldsGiven,
  findByDigest,
  initializersOf,
  isArrow,
  isNative,
  methodsOf,
  privateNamesOf,
  setsOnce,
  textOf,
  variablesIn,
  wordsIn,
  wrapped,
};
