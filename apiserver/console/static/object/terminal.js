// A shell in a task or in a container of a Pod.

import { exec } from "../api/exec.js";
import { denial, EXEC } from "../cluster/access.js";
import { h, text, update } from "../dom.js";
import { restartable } from "../lifetime.js";
import { currentRoute, replaceParams } from "../router.js";
import { splitCommandLine } from "../terminal/command_line.js";
import { terminalView } from "../terminal/view.js";
import { errorState, notice, select } from "../widgets.js";
import { containersOf, defaultContainer } from "./containers.js";

/** @typedef {import("../types/objects.js").LiveObject} LiveObject */

const SHELL = ["/bin/sh", "-c", "command -v bash >/dev/null && exec bash; exec /bin/sh"];

const HIDE_CURSOR = "\x1b[?25l";

/** The exit codes for a program that cannot be executed, and for one that is not found. */
const NOT_STARTED = [126, 127];

/**
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export async function terminalTab(live, signal) {
  const refusal = await denial(live, EXEC);
  if (refusal) return errorState(refusal);
  const nextSession = restartable(signal);
  const [picker, body] = [h("div", { class: "contents" }), h("div")];
  // The command is not in the URL, because a link must not be able to run one.
  const command = h("input", { "aria-label": "Command", placeholder: "bash or sh", class: "mono" });
  const chosen = () => {
    const all = containersOf(live.object);
    const named = all.find(({ name }) => name === currentRoute().params.container);
    return named ?? defaultContainer(live.object, all);
  };
  const connect = () => {
    if (signal.aborted) return;
    const sessionSignal = nextSession();
    try {
      const words = splitCommandLine(command.value);
      const target = { container: chosen(), command: words.length > 0 ? words : SHELL };
      body.replaceChildren(...session(live, target, sessionSignal));
    } catch (error) {
      if (!(error instanceof SyntaxError)) throw error;
      body.replaceChildren(notice("warn", error.message));
    }
  };
  const choose = (/** @type {string} */ container) => {
    replaceParams({ container });
    connect();
  };
  live.follow(signal, (object) => {
    const names = containersOf(object).map(({ name }) => [name]);
    update(picker, names.length > 1 && select("Container", names, chosen().name, choose));
  });
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    connect();
  };
  connect();
  const toolbar = h(
    "form",
    { class: "row toolbar", onsubmit },
    picker,
    h("label", null, h("span", { class: "muted" }, "Command"), command),
    h("button", null, "Start again"),
  );
  return h("div", { class: "card objects" }, toolbar, body);
}

/**
 * @param {LiveObject} live
 * @param {{container: any, command: string[]}} target
 * @param {AbortSignal} signal
 */
function session(live, { container, command }, signal) {
  const { kind, status = {} } = live.object;
  const state = status.state ?? status.phase ?? "Pending";
  if (live.isDeleted || !(container?.state?.running || state === "Running")) {
    const reason = live.isDeleted ? "has been deleted" : `is ${state}`;
    return [notice("warn", `A terminal needs a running ${kind}, and this one ${reason}.`)];
  }
  const problem = h("div");
  const footer = h("div", { class: "pager muted", role: "status" }, "Connecting…");
  let isUsed = false;
  const onInput = (/** @type {string} */ input) => {
    isUsed = true;
    process.write(input);
  };
  const view = terminalView({ onInput, onResize: () => process.resize(view.screen) }, signal);
  const onOpen = () => {
    process.resize(view.screen);
    view.focus();
    update(footer, "Connected. Leaving this tab hangs up the terminal. Ctrl+Shift+V pastes.");
  };
  const params = new URLSearchParams([
    ...["stdin", "stdout", "tty"].map((flag) => [flag, "true"]),
    ...command.map((word) => ["command", word]),
    ...(container ? [["container", container.name]] : []),
  ]);
  const process = exec(`${live.path}/exec?${params}`, { onOpen, onOutput: view.write }, signal);
  const onExit = (/** @type {number} */ code) => {
    view.write(HIDE_CURSOR);
    update(footer, `The command has exited with code ${code}.`);
    if (!isUsed && NOT_STARTED.includes(code)) update(problem, notStarted(live, command));
  };
  const onError = (/** @type {unknown} */ error) => {
    update(footer, "Not connected.");
    update(problem, errorState(error));
    view.element.hidden = !view.element.textContent;
  };
  process.ended.then(onExit, onError);
  return [problem, view.element, footer];
}

/**
 * @param {LiveObject} live
 * @param {string[]} command
 */
function notStarted({ object: { kind, metadata } }, command) {
  if (command !== SHELL) return notice("warn", "Cannot start ", text(command[0]), ".");
  const debug = `kubectl debug -it -n ${metadata.namespace} ${metadata.name} --image=busybox`;
  return notice(
    "warn",
    "This container has no shell at /bin/sh. Enter another command",
    kind === "Pod" ? [", or add a container with a shell: ", h("code", null, debug)] : ".",
  );
}
