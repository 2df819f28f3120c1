// The terminal's emulator, its keys and its command line, without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { splitCommandLine } from "../../../apiserver/console/static/terminal/command_line.js";
import { TerminalEmulator } from "../../../apiserver/console/static/terminal/emulator.js";
import { keyInput, pasteInput } from "../../../apiserver/console/static/terminal/keys.js";

/**
 * A terminal of 6 columns and 3 rows. In `output`, `^` stands for ESC.
 * @param {string} output
 */
function terminal(output) {
  /** @type {string[]} */
  const replies = [];
  const emulator = new TerminalEmulator((reply) => replies.push(reply));
  emulator.screen.resize(6, 3);
  // A sequence may be split anywhere.
  for (const character of output.replaceAll("^", "\x1b")) emulator.write(character);
  return { emulator, screen: emulator.screen, replies };
}

/** @param {{text: string}[][]} lines */
function shown(lines) {
  const texts = lines.map((cells) => cells.map(({ text }) => text).join(""));
  return texts.map((line) => line.trimEnd()).join("|");
}

test("sequences change the screen as in xterm", () => {
  const full = "a\r\nb\r\nc";
  for (const [output, expected] of [
    ["abcdefg", "abcdef|g|"],
    ["abcdef\r\ng", "abcdef|g|"],
    ["^[?7labcdefgh", "abcdeh||"],
    ["abc\b\bX\tY", "aXc  Y||"],
    [`${full}\r\nd`, "b|c|d"],
    ["^[2;3Hx^[Ay^[99;99Hz", "   y|  x|     z"],
    ["abcdef^[3G^[K", "ab||"],
    ["abcdef^[3G^[1K", "   def||"],
    [`${full}^[2;1H^[J`, "a||"],
    [`${full}^[2;1H^[1J`, "||c"],
    ["abcdef^[2G^[2P", "adef||"],
    ["abcdef^[2G^[2@", "a  bcd||"],
    ["abcdef^[2G^[2X", "a  def||"],
    ["abc\r^[4hX^[4lY", "XYbc||"],
    [`${full}^[2H^[L`, "a||b"],
    [`${full}^[H^[M`, "b|c|"],
    [`${full}^[1;2r^[2H\nx`, "b|x|c"],
    [`${full}^[2;3r^[2H^Mx`, "a|x|b"],
    ["a^[?1049h^[Hxyz", "xyz||"],
    ["a^[?1049h^[3Hxyz^[?1049lb", "ab||"],
    ["a^7^[3Hb^8c", "ac||b"],
    ["-^[3b^(0q^(Bq", "----─q||"],
    ["abcde語e\u0301", "abcde|語e\u0301|"],
    ["語語^[2Gx", " x語||"],
    ["a^]0;title\x07b^]52;c;eA==^\\c^Pzz^\\d^[>4;2m\u202ee", "abcde||"],
    [`${full}^cx`, "x||"],
  ]) {
    assert.equal(shown(terminal(output).screen.lines), expected, JSON.stringify(output));
  }
});

test("only the main screen's lines go to the scrollback, also at a resize", () => {
  const { emulator, screen } = terminal("1\r\n2\r\n3\r\n4^[?1049h\n\n\n\n");
  screen.resize(4, 2);
  emulator.write("\x1b[?1049lx");
  assert.deepEqual([shown(screen.scrolledOut), shown(screen.lines)], ["1|2", "3|4x"]);
});

test("colours, and the response to a query", () => {
  const { screen, replies } = terminal("^[1;31ma^[0;38;5;196;4mb^[m^[48:2::1:2:3mc^[K^[6n");
  assert.deepEqual(
    screen.lines[0].slice(0, 4).map(({ attributes }) => attributes),
    [
      { bold: true, foreground: "var(--ansi-1)" },
      { foreground: "rgb(255,0,0)", underline: true },
      { background: "rgb(1,2,3)" },
      { background: "rgb(1,2,3)" },
    ],
  );
  assert.deepEqual(replies, ["\x1b[1;4R"]);
});

test("random output keeps the screen's size, and the cursor on it", () => {
  const parts = [
    ..."^[?;:0129 !(\r\n\b\t語\u0301@ABCDEFGHJKLMPSTXZbcdhlmrsu78",
    "^[",
    "^[",
    "^[?1049",
  ];
  const { emulator, screen } = terminal("");
  let seed = 1;
  const random = (/** @type {number} */ limit) => {
    seed = (seed * 48271) % 2147483647;
    return seed % limit;
  };
  for (let step = 0; step < 100_000; step++) {
    if (random(300) === 0) screen.resize(2 + random(8), 2 + random(5));
    emulator.write(parts[random(parts.length)].replace("^", "\x1b"));
    const { lines, rows, columns, x, y } = screen;
    const isWhole = lines.length === rows && lines.every(({ length }) => length === columns);
    assert.ok(isWhole && lines[y]?.[x], `step ${step}`);
  }
});

test("keys and pasted text", () => {
  const none = { ctrlKey: false, altKey: false, shiftKey: false, metaKey: false };
  const input = (/** @type {string} */ key, held = {}, isApplication = false) =>
    keyInput({ ...none, key, ...held }, isApplication);
  assert.deepEqual(
    [input("ArrowUp"), input("ArrowUp", {}, true), input("ArrowLeft", { ctrlKey: true })],
    ["\x1b[A", "\x1bOA", "\x1b[1;5D"],
  );
  assert.deepEqual(
    [input("c", { ctrlKey: true }), input("b", { altKey: true }), input("Delete"), input("F1")],
    ["\x03", "\x1bb", "\x1b[3~", "\x1bOP"],
  );
  assert.equal(input("V", { ctrlKey: true, shiftKey: true }), undefined);
  assert.equal(input("@", { ctrlKey: true, altKey: true }), undefined);
  assert.equal(pasteInput("a\x1b[201~\nb", true), "\x1b[200~a[201~\rb\x1b[201~");
});

test("a command line is split as a shell does, without expansion", () => {
  for (const [line, ...words] of [
    [" \t"],
    [" top  -d 1 ", "top", "-d", "1"],
    [`sh -c 'echo "$HOME"  \\'`, "sh", "-c", 'echo "$HOME"  \\'],
    [String.raw`"it's \"a\" \$b \\ \n"`, String.raw`it's "a" $b \ \n`],
    [String.raw`a\ b --c="d e"'f' '' "" \' *😀`, "a b", "--c=d ef", "", "", "'", "*😀"],
  ]) {
    assert.deepEqual(splitCommandLine(line), words, line);
  }
  for (const line of ["echo it's", 'a "b\\"', "a\\"]) {
    assert.throws(() => splitCommandLine(line), SyntaxError, line);
  }
});
