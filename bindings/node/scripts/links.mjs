// Rewrites the relative links of a Markdown page that is published without the rest of the repository.
// Such links would be dead on npm, in node_modules and in the notes of a release.
import { posix } from "node:path";

/** Code, which stays as it is, or an inline link or image. A link's text may contain an image. */
const CODE_OR_LINK = /^ *```[^]*?^ *```|`[^`\n]*`|(!?)\[((?:[^[\]]|\[[^[\]]*\])*)\]\(([^)\s]+)(?: "[^"]*")?\)/gm;
/** A target with a scheme, or a heading of the same page. */
const WORKS_ANYWHERE = /^([a-z]+:|#)/;

/**
 * Points each relative link at the release's tag on GitHub. If the repository's address is unknown, as when a user packs
 * a clone, the link becomes plain text that names the file.
 *
 * @param {string} markdown
 * @param {{ folder: string, version: string, repository?: string }} page `folder` is relative to the repository's root
 * @returns {string}
 */
export function rewriteLinks(markdown, page) {
  return markdown.replace(CODE_OR_LINK, (whole, imageMark, label, target) => {
    if (!target) return whole;
    const text = rewriteLinks(label, page);
    if (WORKS_ANYWHERE.test(target)) return `${imageMark}[${text}](${target})`;
    const path = posix.join(page.folder, target);
    if (!page.repository) return `${text} (\`${path}\` in quorate's repository)`;
    return `${imageMark}[${text}](${page.repository}/${imageMark ? "raw" : "blob"}/v${page.version}/${path})`;
  });
}
