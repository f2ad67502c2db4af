// Analyzes the source of a class to find its instance fields and their initializers.
"use strict";

const { keyOf, storeOf } = require("../reflect/expressions.cjs");
const { methodsOf } = require("../reflect/source.cjs");
const { Home } = require("../reflect/home.cjs");
const { enclosing, isClass, isFunction, thisScopeOf } = require("../reflect/syntax.cjs");

/**
 * Matches the packages that are exempt from the version check on restore. Their objects either have dedicated
 * serializers, or keep their fields across versions.
 */
const FRAMEWORK = /^(@colyseus\/(core|schema)|colyseus|quorate|node)$/;

/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/**
 * An instance field. `home` is the class that sets it. `text` is its initializer's source, if that depends on no
 * argument or other field.
 *
 * @typedef {{ home: Home, text?: string }} Field
 */
/**
 * What a save says about a class. Saves of quorate 0.4 have only `declared`.
 *
 * @typedef {object} SavedFields
 * @property {string[]} declared the fields of a new instance, and then the variables that its constructor sets
 * @property {number} [fieldCount] how many entries at the start of `declared` are fields
 * @property {string[]} [later] the fields that only the game's methods set
 * @property {Array<[name: string, version: string]>} [libraries] the packages that define the class and its parents
 * @property {string} [minified] the digest of its code, if a minifier may have named its private fields
 */

/**
 * Returns the instance field, method or constructor function that binds `this` at a node. Returns undefined if `this`
 * is not an instance of the class there.
 *
 * @param {Home} home
 * @param {Node} node
 */
function memberOf({ syntax: { root } }, node) {
  const scope = node.type === "PropertyDefinition" ? node : thisScopeOf(node);
  const member = scope?.parent?.type === "MethodDefinition" || scope?.parent === root ? scope.parent : scope;
  return member === root || (isClass(root) && member?.parent?.parent === root && !member.static) ? member : undefined;
}

/**
 * Returns whether an initializer can be evaluated outside its constructor: it uses no parameter or local variable, and
 * `this` only inside functions.
 *
 * @param {Home} home
 * @param {Node} value
 */
function standsAlone({ syntax }, value) {
  const usesThis = syntax.within(value).some((node) => node.type === "ThisExpression" && !isDeferred(node, value));
  return (
    !usesThis &&
    syntax
      .freeIn(value)
      .every((one) => syntax.bindings.get(one)?.defs[0].type === "ClassName" || !syntax.bindings.get(one))
  );
}

/** @param {Node} node @param {Node} value */
const isDeferred = (node, value) => (enclosing(node, isFunction)?.start ?? -1) >= value.start;

/** Describes the fields of a class. @param {Home[]} chain the class and its parents */
function fieldsOf(chain) {
  /** @type {Map<string, Field>} */
  const fields = new Map();
  /** @type {Set<string>} */
  const written = new Set();
  /** @type {Set<string>} */
  const used = new Set();
  /** @type {string[]} */
  const privates = [];
  /** @type {string[]} */
  const privateFields = [];
  /** @type {string[]} */
  const variables = [];
  let isUnreadable = false;
  /** @param {Home} home @param {boolean} isMethod whether it is a method of a class that is written as a function */
  const read = (home, isMethod) => {
    const { syntax } = home;
    // A parent's fields are created first, but it is read last.
    let fieldCount = 0;
    for (const node of syntax.nodes) {
      const member = memberOf(home, node);
      if (
        isClass(node.parent?.parent ?? node) &&
        node.parent?.parent === syntax.root &&
        !node.static &&
        node.key?.type === "PrivateIdentifier"
      ) {
        privates.push(String(keyOf(node)));
        if (node.type === "PropertyDefinition") privateFields.splice(fieldCount++, 0, String(keyOf(node)));
      }
      const isBuilding =
        !isMethod &&
        (member === syntax.root || member?.kind === "constructor" || member?.type === "PropertyDefinition");
      const store = member && storeOf(syntax, node);
      if (member && node.object?.type === "ThisExpression") used.add(String(keyOf(node)));
      if (store?.isOwn) written.add(store.name);
      // A closure in the constructor runs later, if at all.
      const around = enclosing(node, isFunction);
      const isAtOnce = isBuilding && (!around || around === member || around === member?.value);
      if (store?.isOwn && isAtOnce && !store.isUpdate) {
        const isAlone =
          !store.value || (standsAlone(home, store.value) && (node === member || !enclosing(node, ({ test }) => test)));
        const earlier = fields.get(store.name);
        // Keep the initializer that runs last. A constructor overrides its class's field declaration, and a subclass
        // overrides its parents, which are visited later.
        if (!earlier || (earlier.home === home && node !== member))
          fields.set(store.name, {
            home,
            text: !isAlone ? undefined : store.value ? syntax.textOf(store.value) : "undefined",
          });
      } else if (!isMethod && (isBuilding || !member) && (node.left ?? node.id ?? store)) {
        variables.push(node.left?.name ?? node.id?.name ?? store?.name ?? "");
      }
    }
  };
  for (const home of chain) {
    try {
      read(home, false);
      const methods = home.library || isClass(home.syntax.root) ? [] : methodsOf(home.code.prototype);
      for (const [name, method] of methods) read(new Home(method, name, home.code), true);
    } catch {
      isUnreadable = true;
    }
  }
  const libraries = chain.flatMap(({ library }) => (library && !FRAMEWORK.test(library.name) ? [library] : []));
  const isMinified =
    !isUnreadable && chain.some((home) => !home.library && privates.some((name) => !home.isStable(name.slice(1))));
  /** @type {SavedFields} */
  const saved = {
    declared: [...new Set([...fields.keys(), ...variables.filter(Boolean)])],
    fieldCount: fields.size,
    later: chain.every(({ library }) => library) ? [] : [...written].filter((name) => !fields.has(name)),
    ...(libraries.length > 0 && { libraries: libraries.map(({ name, version }) => [name, version]) }),
    ...(isMinified && { minified: chain.map((home) => home.formOf()).join() }),
  };
  return { fields, written, used, privates: [...privates], privateFields, saved, isUnreadable };
}

module.exports = { FRAMEWORK, fieldsOf };
