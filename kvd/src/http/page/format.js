// Formats numbers for display.

/**
 * A formatter that picks the largest unit that fits.
 * @param {Record<string, number>} units the size of each suffix, in ascending order
 * @returns {(value: number) => string}
 */
function scaled(units) {
  return (value) => {
    const [suffix, size] = Object.entries(units).reduce((a, b) => (value >= b[1] ? b : a));
    return Number((value / size).toFixed(value < 100 * size ? 1 : 0)) + suffix;
  };
}

export const bytes = scaled({ " KiB": 2 ** 10, " MiB": 2 ** 20, " GiB": 2 ** 30, " TiB": 2 ** 40 });
export const rate = scaled({ "": 1, k: 1e3, M: 1e6 });
export const microseconds = scaled({ " µs": 1, " ms": 1e3, " s": 1e6 });
export const seconds = scaled({ " s": 1, " min": 60, " h": 3600, " d": 86400 });
export const UNKNOWN = "–";
