// The geometry of the agent map: where each tile is, for a size, a zoom and a pan. All lengths are
// CSS pixels.

/** @typedef {{x: number, y: number}} Point */
/** @typedef {{x: number, y: number, width: number, height: number}} Rect */

/** A few agents get wide cards, in a map that is only as high as they need. */
const CARD = { widthMin: 190, widthMax: 300, height: 128 };

/** The smallest tiles that have a mark, a name, and all details. */
export const SIZE_MIN = { mark: 9, name: 64, details: 120 };

/** A tile without a name shows no more if it is larger than this. */
const UNNAMED_SIZE_MAX = 26;

/** Zooming stops when a tile is wide enough for all its details. */
const ZOOMED_WIDTH_MAX = 200;

export class TileGrid {
  count = 0;
  columns = 1;
  /** The size of the map. */
  width = 0;
  height = 0;
  zoom = 1;
  /** The size of a tile and its gap, without zoom. */
  #cell = { width: 1, height: 1 };
  /** How far the zoomed grid is scrolled. */
  #scroll = { x: 0, y: 0 };

  /**
   * Chooses the largest tiles with which all fit. Keeps the zoom and the pan as far as possible.
   * @param {number} count
   * @param {number} width
   * @param {number} heightMax
   */
  fit(count, width, heightMax) {
    const rows = () => Math.ceil(count / this.columns);
    const cardsAcross = Math.max(1, Math.floor(width / CARD.widthMin));
    this.columns = Math.max(1, Math.min(count, cardsAcross));
    this.#cell = { width: Math.min(CARD.widthMax, width / this.columns), height: CARD.height };
    if (rows() * CARD.height > heightMax) {
      this.columns = Math.ceil(Math.sqrt((count * width) / heightMax));
      while ((rows() * width) / this.columns > heightMax) this.columns += 1;
      if (width / this.columns < SIZE_MIN.name) {
        this.columns = Math.max(this.columns, Math.ceil(width / UNNAMED_SIZE_MAX));
      }
      this.#cell = { width: width / this.columns, height: width / this.columns };
    }
    this.count = count;
    this.width = width;
    this.height = Math.ceil(rows() * this.#cell.height);
    this.zoomBy(1, { x: 0, y: 0 });
  }

  get zoomMax() {
    const isCard = this.#cell.width !== this.#cell.height;
    return isCard ? 1 : Math.max(1, Math.min(ZOOMED_WIDTH_MAX, this.height) / this.#cell.width);
  }

  /**
   * Zooms, and keeps what is at `anchor` in place.
   * @param {number} factor
   * @param {Point} anchor
   */
  zoomBy(factor, anchor = { x: this.width / 2, y: this.height / 2 }) {
    const before = this.zoom;
    this.zoom = clamp(before * factor, 1, this.zoomMax);
    const growth = this.zoom / before - 1;
    this.panBy((this.#scroll.x + anchor.x) * growth, (this.#scroll.y + anchor.y) * growth);
  }

  /**
   * @param {number} x
   * @param {number} y
   */
  panBy(x, y) {
    this.#scroll = {
      x: clamp(this.#scroll.x + x, 0, this.width * (this.zoom - 1)),
      y: clamp(this.#scroll.y + y, 0, this.height * (this.zoom - 1)),
    };
  }

  /**
   * Pans as little as needed to show a whole tile.
   * @param {number} index
   */
  reveal(index) {
    const { x, y, width, height } = this.rect(index);
    this.panBy(clamp(0, x + width - this.width, x), clamp(0, y + height - this.height, y));
  }

  /**
   * @param {number} index
   * @returns {Rect}
   */
  rect(index) {
    const width = this.#cell.width * this.zoom;
    const height = this.#cell.height * this.zoom;
    const x = (index % this.columns) * width - this.#scroll.x;
    const y = Math.floor(index / this.columns) * height - this.#scroll.y;
    return { x, y, width, height };
  }

  /**
   * Returns the index of the tile at a point, if there is one.
   * @param {Point} point
   */
  indexAt({ x, y }) {
    const column = Math.floor((x + this.#scroll.x) / this.zoom / this.#cell.width);
    const row = Math.floor((y + this.#scroll.y) / this.zoom / this.#cell.height);
    const index = row * this.columns + column;
    const exists = column >= 0 && column < this.columns && row >= 0 && index < this.count;
    return exists ? index : undefined;
  }

  /** @param {Rect} rect */
  shows({ x, y, width, height }) {
    return x + width > 0 && x < this.width && y + height > 0 && y < this.height;
  }
}

/**
 * @param {number} value
 * @param {number} min
 * @param {number} max
 */
export function clamp(value, min, max) {
  return Math.max(min, Math.min(max, value));
}
