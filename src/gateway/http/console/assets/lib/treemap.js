// Lays a tree out as rectangles whose areas are their weights. The rows are squarified, as Bruls,
// Huizing and van Wijk describe (2000).

const total = (items) => items.reduce((sum, item) => sum + item.weight, 0);

/** Returns the worst aspect ratio in a row of this area along `side`. */
function worstRatio(largest, smallest, area, side) {
  const thickness = area / side;
  return Math.max(largest / thickness ** 2, thickness ** 2 / smallest);
}

/** Calls `place(item, rectangle)` for each item. Weights must be positive. */
function squarify(items, { x, y, width, height }, place) {
  const rest = items.toSorted((a, b) => b.weight - a.weight);
  const scale = (width * height) / total(rest);
  while (rest.length) {
    const isColumn = width >= height;
    const side = isColumn ? height : width;
    let [length, area, best] = [0, 0, Infinity];
    for (; length < rest.length; length++) {
      const next = rest[length].weight * scale;
      const ratio = worstRatio(rest[0].weight * scale, next, area + next, side);
      if (ratio > best) break;
      [area, best] = [area + next, ratio];
    }
    const thickness = area / side;
    let offset = 0;
    for (const item of rest.splice(0, length)) {
      const extent = (item.weight * scale) / thickness;
      if (isColumn) place(item, { x, y: y + offset, width: thickness, height: extent });
      else place(item, { x: x + offset, y, width: extent, height: thickness });
      offset += extent;
    }
    if (isColumn) [x, width] = [x + thickness, width - thickness];
    else [y, height] = [y + thickness, height - thickness];
  }
}

/** Returns a rectangle for each shard. A shard and those below it share one larger rectangle. */
export function layOut(shards, weightOf, width, height) {
  const top = { items: [] };
  const branches = new Map();
  for (const shard of shards.toSorted((a, b) => a.prefix.length - b.prefix.length)) {
    let path = shard.prefix;
    while (path && !branches.has(path)) path = path.slice(0, path.lastIndexOf("/"));
    const branch = { items: [{ shard, weight: weightOf(shard) }] };
    (branches.get(path || "/") ?? top).items.push(branch);
    // The name ranges of a directory have the same prefix.
    if (!branches.has(shard.prefix)) branches.set(shard.prefix, branch);
  }
  const weigh = (item) => (item.weight ??= item.items.reduce((sum, it) => sum + weigh(it), 0));
  weigh(top);
  const tiles = [];
  const place = ({ shard, items }, rectangle) =>
    shard ? tiles.push({ shard, ...rectangle }) : squarify(items, rectangle, place);
  if (width > 0) place(top, { x: 0, y: 0, width, height });
  return tiles;
}
