// The changes of text that edits are made of. Each is a function that alters `files`, an object of texts by their paths.

/** The text that a change looks for is missing, because another edit has changed it. */
export class Conflict extends Error {}

export const replace = (path, from, to) => (files) => {
  const parts = files[path]?.split(from) ?? [];
  if (parts.length !== 2) throw new Conflict(`${path} does not have this exactly once: ${from}`);
  files[path] = parts.join(to);
};

export const remove = (path, text) => replace(path, text, "");
export const before = (path, anchor, text) => replace(path, anchor, `${text}\n${anchor}`);
export const after = (path, anchor, text) => replace(path, anchor, `${anchor}\n${text}`);

export const swap = (path, first, second) => (files) => {
  for (const change of [replace(path, first, "\0"), replace(path, second, first), replace(path, "\0", second)])
    change(files);
};

export const create = (path, text) => (files) => {
  if (path in files) throw new Conflict(`${path} exists`);
  files[path] = text;
};

/** Cuts a top-level class out of a file, and makes the changes that `paste` returns for its text. */
export const moveClass = (path, name, paste) => (files) => {
  const [text] = new RegExp(`^class ${name} [^]*?^}\n`, "m").exec(files[path]) ?? [];
  if (!text) throw new Conflict(`${path} has no class ${name}`);
  for (const change of [remove(path, text), ...paste(text)]) change(files);
};

/** Renames a word in all files and in their paths. List such edits last, so that they reach the text that others add. */
export const rename = (from, to) => (files) => {
  const word = new RegExp(`(?<![\\w#])${from}\\b`, "g");
  if (!Object.values(files).some((text) => text.match(word))) throw new Conflict(`no file has ${from}`);
  for (const [path, text] of Object.entries(files)) {
    delete files[path];
    files[path.replace(word, to)] = text.replace(word, to);
  }
};
