// Declares the fields of a schema class without decorators, in the same way on each line of Colyseus.
import { Schema, type } from "@colyseus/schema";

/** @param {Record<string, any>} fields */
export function typed(fields, Class = class extends Schema {}) {
  for (const [name, kind] of Object.entries(fields)) type(kind)(Class.prototype, name);
  return Class;
}
