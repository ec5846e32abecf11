import { useState } from "react";
import type { SizePoint } from "../../api";
import { percent, trimZeros } from "../../format";
import css from "./Sizing.module.css";

type Props = {
  points: SizePoint[];
  current: SizePoint;
  targets: SizePoint[];
  format: (size: number) => string;
};

const RATIOS = [0, 0.25, 0.5, 0.75, 1];
/** The number that fits on a phone screen. */
const SIZE_LABELS_MAX = 5;

/** The hit-ratio curve on a logarithmic size axis. Coordinates are percentages, so it fits any width. */
export function Curve({ points, current, targets, format }: Props) {
  const [hovered, setHovered] = useState<SizePoint>();
  const last = points[points.length - 1];
  const from = Math.floor(Math.log2(Math.min(points[0].size, current.size)));
  const to = Math.ceil(Math.log2(Math.max(last.size, current.size * 1.5)));
  const x = (size: number) => ((Math.log2(size) - from) / (to - from)) * 100;
  const y = (hitRatio: number) => 100 - hitRatio * 100;
  const line = `${points.map((p) => `${x(p.size)},${y(p.hitRatio)}`).join(" ")} 100,${y(last.hitRatio)}`;
  const step = Math.ceil((to - from) / SIZE_LABELS_MAX);
  const sizes = Array.from({ length: Math.ceil((to - from) / step) }, (_, i) => 2 ** (from + i * step));

  const onPointerMove = (event: React.PointerEvent) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    setHovered(points.find(({ size }) => x(size) >= ((event.clientX - left) / width) * 100));
  };
  const marked = hovered ?? current;
  const markX = x(marked.size);
  return (
    <svg
      className={css.curve}
      role="img"
      aria-label="Hit ratio by size"
      onPointerMove={onPointerMove}
      onPointerLeave={() => setHovered(undefined)}
    >
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        <polygon points={`${x(points[0].size)},100 ${line} 100,100`} />
        <path
          d={RATIOS.map((r) => `M0 ${y(r)}H100`).join("") + sizes.map((s) => `M${x(s)} 0V100`).join("")}
        />
        <polyline points={line} />
      </svg>
      {RATIOS.map((ratio) => (
        <text key={ratio} x="100%" dx={8} y={`${y(ratio)}%`} dy={4}>
          {trimZeros(percent(ratio))}
        </text>
      ))}
      {sizes.map((size) => (
        <text key={size} x={`${x(size)}%`} y="100%" dy={16}>
          {format(size)}
        </text>
      ))}
      {targets.map(({ size, hitRatio }) => (
        <circle key={size} cx={`${x(size)}%`} cy={`${y(hitRatio)}%`} r={4} />
      ))}
      <g className={css.mark}>
        <line x1={`${markX}%`} x2={`${markX}%`} y2="100%" />
        <circle cx={`${markX}%`} cy={`${y(marked.hitRatio)}%`} r={4} />
        <text x={`${markX}%`} y={-10} textAnchor={markX < 20 ? "start" : markX > 80 ? "end" : "middle"}>
          {hovered ? format(marked.size) : "current"}: {percent(marked.hitRatio)} hits
        </text>
      </g>
    </svg>
  );
}
