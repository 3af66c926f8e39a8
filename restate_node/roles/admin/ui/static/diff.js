// Compares two lists with the algorithm of Myers, whose cost grows with the number of changes.

const CHANGES_MAX = 2000;

/** Maps the index of each unchanged item in `after` to that in `before`. Empty if too much differs. */
export function keptItems(before, after) {
  // For each shift between the two indexes: the run of equal items that gets furthest in `before`.
  const runs = new Map([[1, { start: 0, end: 0 }]]);
  for (let changes = 0; changes <= CHANGES_MAX; changes++)
    for (let shift = -changes; shift <= changes; shift += 2) {
      const [adding, removing] = [runs.get(shift + 1), runs.get(shift - 1)];
      const former = !removing || removing.end < adding?.end ? adding : removing;
      const start = former === adding ? former.end : former.end + 1;
      let end = start;
      while (end < before.length && before[end] === after[end - shift]) end++;
      runs.set(shift, { start, end, shift, former });
      if (end >= before.length && end - shift >= after.length) return indexesOf(runs.get(shift));
    }
  return new Map();
}

function indexesOf(last) {
  const indexes = new Map();
  for (let run = last; run; run = run.former)
    for (let at = run.start; at < run.end; at++) indexes.set(at - run.shift, at);
  return indexes;
}
