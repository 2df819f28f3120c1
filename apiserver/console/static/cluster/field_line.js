// Finds the line of a field in YAML of block style, or in JSON with a field on each line.

/**
 * Returns the line of a field, or of its closest ancestor that has its own line. Lines count from 1.
 * @param {string[]} lines of the file
 * @param {number} first the line at which the object starts
 * @param {string} path as the server reports it, such as `spec.containers[0].env[1].name`
 */
export function fieldLine(lines, first, path) {
  const rest = lines.slice(first - 1);
  const end = rest.findIndex((line, at) => at > 0 && line.startsWith("---"));
  let block = rest
    .slice(0, end < 0 ? undefined : end)
    .flatMap((line, at) => tokens(line, first + at));
  // The object may be an item of a List.
  if (block[0]?.key === ENTRY) block = contentOf(block[0], block);
  let found = first;
  for (const [, bracketed, name] of path.matchAll(/\[([^\]]*)\]|([^.[]+)/g)) {
    const step = bracketed ?? name;
    const children = childrenOf(block);
    const isList = children[0]?.key === ENTRY;
    const child = isList ? children[Number(step)] : children.find(({ key }) => key === step);
    if (!child) break;
    found = child.line;
    block = contentOf(child, block);
  }
  return found;
}

/** The start of a field, or of an entry of a list. @typedef {{key: string | symbol, depth: number, line: number}} Token */

const ENTRY = Symbol("entry");

/**
 * @param {string} text
 * @param {number} line
 * @returns {Token[]}
 */
function tokens(text, line) {
  const [, lead = "", rest = ""] = /^((?: |- |-$)*)(.*)/.exec(text) ?? [];
  // A dash may be indented like the key of its list, and still lies within it.
  /** @type {Token[]} */
  const found = [...lead.matchAll(/-/g)].map(({ index }) => ({
    key: ENTRY,
    depth: index + 0.5,
    line,
  }));
  const key = /^["']?([^#\s"'{][^"']*?)["']?:(?:\s|$)/.exec(rest)?.[1];
  if (key) found.push({ key, depth: lead.length, line });
  else if (rest.trim() === "{" && lead) found.push({ key: ENTRY, depth: lead.length, line });
  return found;
}

/** @param {Token[]} block */
function childrenOf(block) {
  return block.filter(({ depth }) => depth === block[0].depth);
}

/**
 * @param {Token} parent
 * @param {Token[]} block
 */
function contentOf(parent, block) {
  const after = block.slice(block.indexOf(parent) + 1);
  const end = after.findIndex(({ depth }) => depth <= parent.depth);
  return after.slice(0, end < 0 ? undefined : end);
}
