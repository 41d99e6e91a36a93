// JSON whose integers keep all their digits; a double holds only 53 bits.

/** Calculates as the nearest double, but is shown and sent back as it was written. */
export class LongInteger extends Number {
  #digits;

  constructor(digits) {
    super(digits);
    this.#digits = digits;
  }

  toString() {
    return this.#digits;
  }

  toJSON() {
    return JSON.rawJSON(this.#digits);
  }
}

/** A browser without `JSON.rawJSON` gives no `context` either, and rounds. */
function keepDigits(_name, value, context) {
  const isLong = typeof value === "number" && !Number.isSafeInteger(value);
  return isLong && /^-?\d+$/.test(context?.source) ? new LongInteger(context.source) : value;
}

// A reviver is slow, and most answers need none.
export const parseJson = (text) => JSON.parse(text, /\d{16}/.test(text) ? keepDigits : undefined);
