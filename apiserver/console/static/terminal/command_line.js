// Splits a command line into words.

/** A part of a word: text in single quotes, text in double quotes, an escaped character or a plain one. */
const PART = /'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)|([^\s'"\\])/gs;

/** A word, or else the quote or backslash with which no word can begin. */
const WORD = new RegExp(`(?<word>(?:${PART.source})+)|\\S`, "gs");

/**
 * Honours quotes and backslashes as a POSIX shell does, but expands nothing.
 * Throws a `SyntaxError` if the line ends within quotes or after a backslash.
 * @param {string} line
 */
export function splitCommandLine(line) {
  return Array.from(line.matchAll(WORD), ({ 0: found, groups }) => {
    if (groups?.word) return unquote(groups.word);
    if (found === "\\") throw new SyntaxError("The command ends with a backslash. Remove it.");
    throw new SyntaxError(`The command has a ${found} that is not closed. Add another.`);
  });
}

/** @param {string} word */
function unquote(word) {
  return word.replace(
    PART,
    (_part, single, double, escaped, plain) =>
      single ?? double?.replace(/\\([$`"\\])/g, "$1") ?? escaped ?? plain,
  );
}
