// Formats numbers, quantities and times for people.

/** @type {Record<string, number>} */
const SUFFIXES = {
  n: 1e-9,
  u: 1e-6,
  m: 1e-3,
  k: 1e3,
  M: 1e6,
  G: 1e9,
  T: 1e12,
  P: 1e15,
  E: 1e18,
  Ki: 2 ** 10,
  Mi: 2 ** 20,
  Gi: 2 ** 30,
  Ti: 2 ** 40,
  Pi: 2 ** 50,
  Ei: 2 ** 60,
};
/** @type {Record<string, number>} */
const UNIT_MS = { w: 604_800_000, d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const ROUNDED = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });

/**
 * A terminal's escape sequences: CSI, which includes colours; OSC, which sets titles and links; and
 * the short ones, such as the choice of a character set.
 */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what it matches
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(\x07|\x1b\\)|\x1b[ -/]*[0-~]/g;

/** Only whole words match, so that a path or a name with a time in it stays as it is. */
const TIMESTAMPS = /(?<=^|\s)\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z(?=$|[\s,;:)])/g;

/**
 * A program's output, or a message that may quote it, without a terminal's escape sequences.
 * @param {string} output
 */
export function withoutEscapes(output) {
  return output.replace(ESCAPES, "");
}

/**
 * The value of a Kubernetes quantity such as `250m` or `2Gi`; NaN if it is none.
 * @param {string | number | null | undefined} value
 */
export function parseQuantity(value) {
  const [, digits, suffix] = /^(.*?)([a-zA-Z]*)$/.exec(String(value ?? 0)) ?? [];
  return Number(digits || NaN) * (suffix ? (SUFFIXES[suffix] ?? NaN) : 1);
}

/**
 * `12,345`, `12.3` or `0.25`.
 * @param {number} value
 */
export function number(value) {
  return (Math.abs(value) >= 100 ? WHOLE : ROUNDED).format(value);
}

/**
 * `1 task`, `1,200 tasks`.
 * @param {number} value
 * @param {string} singular
 */
export function count(value, singular, plural = `${singular}s`) {
  return `${number(value)} ${value === 1 ? singular : plural}`;
}

/**
 * `1.5 GiB`.
 * @param {number} value
 */
export function bytes(value) {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), BYTE_UNITS.length - 1);
  return `${number(value / 1024 ** power)} ${BYTE_UNITS[power]}`;
}

/**
 * `42%` for 0.42.
 * @param {number} fraction
 */
export function percent(fraction) {
  return `${number(Math.round(fraction * 1000) / 10)}%`;
}

/**
 * An amount of a resource with its unit: `0.5 cores`, `2 GiB`, `4`.
 * @param {string} resource
 * @param {string | number | null | undefined} value a quantity, or a number of cores or bytes
 */
export function quantity(resource, value) {
  const amount = parseQuantity(value);
  if (Number.isNaN(amount)) return String(value);
  if (resource === "cpu" || resource === "cpus") return count(amount, "core");
  return /^(mem|memory|disk|(ephemeral-)?storage|hugepages-.*)$/.test(resource)
    ? bytes(amount)
    : number(amount);
}

/**
 * `45s`, `12m`, `3h5m`, `20d`.
 * @param {number} seconds
 */
export function duration(seconds) {
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (minutes < 2) return `${Math.max(0, Math.floor(seconds))}s`;
  if (hours < 2) return `${minutes}m`;
  if (hours < 8 && minutes % 60 > 0) return `${hours}h${minutes % 60}m`;
  return hours < 48 ? `${hours}h` : `${Math.floor(hours / 24)}d`;
}

/**
 * The milliseconds of a duration as the server writes it, such as `1h30m`; NaN if it is none.
 * @param {string} span
 */
export function parseSpan(span) {
  const parts = [...span.matchAll(/([\d.]+)(ms|[wdhms])/g)];
  if (parts.length === 0) return NaN;
  return parts.reduce((sum, [, amount, unit]) => sum + Number(amount) * UNIT_MS[unit], 0);
}

/**
 * `12 ms`, `1.25 s`, or else a {@link duration}.
 * @param {number} milliseconds
 */
export function runTime(milliseconds) {
  const seconds = milliseconds / 1000;
  if (seconds < 1) return `${number(milliseconds)} ms`;
  return seconds < 120 ? `${number(seconds)} s` : duration(seconds);
}

/**
 * The time since an RFC 3339 timestamp, as a {@link duration}; empty without one.
 * @param {string | null | undefined} timestamp
 */
export function age(timestamp, now = Date.now()) {
  return timestamp ? duration((now - Date.parse(timestamp)) / 1000) : "";
}

/**
 * The time until an RFC 3339 timestamp, as a {@link duration}; empty without one.
 * @param {string | null | undefined} timestamp
 */
export function timeLeft(timestamp) {
  return timestamp ? duration((Date.parse(timestamp) - Date.now()) / 1000) : "";
}

/**
 * A sentence of the server, with each RFC 3339 time in it as a {@link dateTime}.
 * @param {string} sentence
 */
export function withLocalTimes(sentence) {
  return sentence.replace(TIMESTAMPS, (time) =>
    Number.isNaN(Date.parse(time)) ? time : dateTime(time),
  );
}

/**
 * A date and time in the browser's locale and time zone.
 * @param {string | number} timestamp RFC 3339, or milliseconds since the epoch
 */
export function dateTime(timestamp) {
  return new Date(timestamp).toLocaleString(undefined, {
    dateStyle: "medium",
    timeStyle: "long",
    hourCycle: "h23",
  });
}
