import { useEffect, useRef, useState } from "react";
import type { MemoryMap as Memory, Segment } from "../../api";
import { prepareCanvas, useWidth } from "../../components/canvas";
import { Notice } from "../../components/Notice";
import { bytes, duration, percent } from "../../format";
import { useResource } from "../../resource";
import { themeColour, useTheme } from "../../theme";
import css from "./Keys.module.css";

const TILE = 14;
const TILE_MIN = 4;
/** With more segments than this, tiles shrink. */
const LARGE_TILES_MAX = 3000;

/** Each shard's memory, one tile per segment. Fill shows live bytes; older segments are fainter. */
export function MemoryMap() {
  const { data, error } = useResource<Memory>("/memory/map", 3000);
  const [hovered, setHovered] = useState<{ shard: number; segment: Segment }>();
  const shards = data?.cores ?? [];
  const segments = shards.flatMap((shard) => shard.segments);
  const oldestMs = segments.reduce((oldest, { ageMs }) => Math.max(oldest, ageMs), 1000);
  const tile = segments.length > LARGE_TILES_MAX ? Math.max(TILE_MIN, TILE / 2) : TILE;
  return (
    <section className={css.map} aria-label="Memory map" tabIndex={0}>
      <p className={css.caption}>
        This node stores items in segments of up to 1 MiB. Each tile is a segment: its fill shows the live
        bytes, and older segments are fainter.
      </p>
      <Notice error={error} stale={!!data} />
      <output className={css.legend}>
        {hovered
          ? `${hovered.segment.kind} segment of shard ${hovered.shard}: ${bytes(hovered.segment.liveBytes)} of ${bytes(hovered.segment.bytes)} in use (${percent(hovered.segment.liveBytes / hovered.segment.bytes)}), ${bytes(hovered.segment.deadBytes)} reclaimable, ${duration(hovered.segment.ageMs)} old`
          : `${segments.length} segments, the oldest ${duration(oldestMs)} old. Hover over one for details.`}
      </output>
      {shards.map(({ segments, largeBytes, indexBytes }, shard) => (
        <section key={shard}>
          <h3>
            Shard {shard}{" "}
            <span className="dim">
              {percent(liveRatio(segments))} of {bytes(segments.reduce((sum, s) => sum + s.bytes, 0))} in use,
              large values {bytes(largeBytes)}, index {bytes(indexBytes)}
            </span>
          </h3>
          <Tiles
            segments={segments}
            oldestMs={oldestMs}
            tile={tile}
            onHover={(segment) => setHovered(segment && { shard, segment })}
          />
        </section>
      ))}
    </section>
  );
}

type TilesProps = {
  segments: Segment[];
  oldestMs: number;
  tile: number;
  onHover: (segment: Segment | undefined) => void;
};

function Tiles({ segments, oldestMs, tile, onHover }: TilesProps) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const width = useWidth(canvas);
  const dark = useTheme((theme) => theme.dark);
  const perRow = Math.max(1, Math.floor(width / tile));
  const height = Math.ceil(segments.length / perRow) * tile;

  // themeColour() depends on `dark`.
  useEffect(() => {
    if (!canvas.current || width === 0) return;
    const context = prepareCanvas(canvas.current, width, height);
    const [empty, full] = [themeColour("rule"), themeColour("accent")];
    segments.forEach((segment, i) => {
      const x = (i % perRow) * tile;
      const y = Math.floor(i / perRow) * tile;
      const side = tile - 1;
      const filled = Math.round((segment.liveBytes / segment.bytes) * side);
      context.globalAlpha = 1;
      context.fillStyle = empty;
      context.fillRect(x, y, side, side);
      context.globalAlpha = 1 - 0.75 * Math.sqrt(segment.ageMs / oldestMs);
      context.fillStyle = full;
      context.fillRect(x, y + side - filled, side, filled);
    });
  }, [segments, oldestMs, tile, width, height, perRow, dark]);

  return (
    <canvas
      ref={canvas}
      role="img"
      aria-label={`${segments.length} segments, ${percent(liveRatio(segments))} in use`}
      style={{ height }}
      onPointerMove={(event) => {
        const box = event.currentTarget.getBoundingClientRect();
        const column = Math.floor((event.clientX - box.left) / tile);
        const row = Math.floor((event.clientY - box.top) / tile);
        onHover(column < perRow ? segments[row * perRow + column] : undefined);
      }}
      onPointerLeave={() => onHover(undefined)}
    />
  );
}

function liveRatio(segments: Segment[]): number {
  let live = 0;
  let all = 0;
  for (const segment of segments) {
    live += segment.liveBytes;
    all += segment.bytes;
  }
  return all ? live / all : 0;
}
