// Finds the plain mistakes in a cron expression at once. The server has the last word.

interface Field {
  name: string;
  low: number;
  high: number;
  /** The names of the values, from `low` on. */
  words?: string;
  /** The forms that only the server reads. */
  special?: RegExp;
}

const FIELDS: Field[] = [
  { name: "minute", low: 0, high: 59 },
  { name: "hour", low: 0, high: 23 },
  { name: "day", low: 1, high: 31, special: /^(L|LW|\d+W)$/ },
  { name: "month", low: 1, high: 12, words: "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC" },
  {
    name: "weekday",
    low: 0,
    high: 7,
    words: "SUN MON TUE WED THU FRI SAT",
    special: /^[0-7](-[0-7])?(#?L|#[1-5])$/,
  },
];
const MONTH_DAYS = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
const TERM = /^(?:[*?]|(\d+)(?:-(\d+))?|(?=\/))(?:\/(\d+))?$/;

/** Takes an expression with five fields, and throws if it is invalid. */
export function checkCron(cron: string): void {
  const texts = cron.toUpperCase().trim().split(/\s+/);
  texts[4] = texts[4]?.replace(/^\+/, "") ?? "";
  const [, , days = [], months = []] = FIELDS.map((field, index) =>
    (texts[index] ?? "").split(",").flatMap((term) => {
      const values = valuesOf(term, field);
      if (values.length > 0) return values;
      throw new TypeError(`invalid cron expression "${cron}": bad ${field.name} "${term}"`);
    }),
  );
  const longest = Math.max(...months.map((month) => MONTH_DAYS[month - 1] ?? 0));
  if (/^[*?]$/.test(texts[4]) && Math.min(...days) > longest) {
    throw new RangeError(`the schedule "${cron}" never fires; check its day and month`);
  }
}

/** An invalid term has no values. */
function valuesOf(term: string, { low, high, words, special }: Field): number[] {
  let numeric = term;
  for (const [index, word] of (words?.split(" ") ?? []).entries()) {
    numeric = numeric.replaceAll(word, String(low + index));
  }
  const match = TERM.exec(special?.test(numeric) ? "*" : numeric);
  if (!match) return [];
  const [, start, end, step] = match;
  const first = Number(start ?? low);
  let last = Number(end ?? (step || !start ? high : first));
  // As in SAT-SUN.
  if (high === 7 && last === 0 && first > 0) last = 7;
  if (first < low || last > high || Number(step) === 0) return [];
  const values = [];
  for (let value = first; value <= last; value += Number(step ?? 1)) values.push(value);
  return values;
}
