import { useRef } from "react";
import type { Topology } from "../../api";
import { useWidth } from "../../components/canvas";
import css from "./Cluster.module.css";

/** The route to a key or a slot range. Nodes are indexes into the topology, -1 for none. */
export type KeyRoute = {
  key?: string;
  firstSlot: number;
  lastSlot: number;
  position: number;
  node: number;
  shard: number;
  replicas: number[];
};

const HUES = 8;
const UNSERVED = "var(--bad)";
const BAND = 16;
/** Distance from the band at which the route is drawn around the ring. */
const TRACK = 26;
const MARGIN = TRACK + BAND / 2 + 2;
/** Below this width, the node list moves under the ring. */
const WIDE_LAYOUT_MIN = 620;
const CELL = 18;
const NAME_WIDTH = 110;

/** The colour of a node. A standalone node has one colour in tables; its ring is coloured by shard. */
export function hueOf(topology: Topology, node: number): string {
  if (node < 0) return UNSERVED;
  return topology.clustered ? `var(--hue-${node % HUES})` : "var(--accent)";
}

/** The hash ring, coloured by primary, next to the nodes and their shards. */
export function Ring({
  topology,
  route,
  onHover,
}: {
  topology: Topology;
  route: KeyRoute | undefined;
  onHover: (group: number | undefined) => void;
}) {
  const frame = useRef<HTMLDivElement>(null);
  const width = useWidth(frame);
  const wide = width >= WIDE_LAYOUT_MIN;
  const radius = Math.min(150, width / 2 - MARGIN);
  const centre = { x: wide ? radius + MARGIN : width / 2, y: radius + MARGIN };
  const diameter = 2 * (radius + MARGIN);

  const { nodes } = topology;
  const rowHeight = Math.max(20, Math.min(44, diameter / Math.max(nodes.length, 1)));
  const list = {
    x: wide ? diameter + 90 : 30,
    y: wide ? Math.max(0, (diameter - nodes.length * rowHeight) / 2) : diameter + 8,
  };
  const height = wide ? Math.max(diameter, nodes.length * rowHeight) : list.y + nodes.length * rowHeight;
  const toXy: PolarToXy = (fraction, distance) => {
    const angle = fraction * 2 * Math.PI - Math.PI / 2;
    return { x: centre.x + distance * Math.cos(angle), y: centre.y + distance * Math.sin(angle) };
  };
  const cellsX = list.x + NAME_WIDTH;
  const step = Math.min(CELL + 2, (width - cellsX) / Math.max(1, ...nodes.map(({ cores }) => cores)));
  const rowY = (node: number) => list.y + (node + 0.5) * rowHeight;

  /** The group under the pointer, if the pointer is on or near the band. */
  const groupAt = (event: React.PointerEvent<SVGSVGElement>) => {
    const box = event.currentTarget.getBoundingClientRect();
    const x = event.clientX - box.left - centre.x;
    const y = event.clientY - box.top - centre.y;
    if (Math.abs(Math.hypot(x, y) - radius) > BAND) return undefined;
    const fraction = (Math.atan2(y, x) / (2 * Math.PI) + 1.25) % 1;
    return Math.floor(fraction * topology.groups);
  };

  return (
    <div className={css.ring}>
      <div ref={frame}>
        {width > 0 && (
          <svg
            width={width}
            height={height}
            role="img"
            aria-label={`Ring of ${topology.groups * topology.slotsPerGroup} slots on ${nodes.length} nodes`}
            onPointerMove={(event) => onHover(groupAt(event))}
            onPointerLeave={() => onHover(undefined)}
          >
            {arcsOf(topology).map(({ from, to, colour }) => (
              <path
                key={from}
                d={arc(toXy, from, to, radius)}
                stroke={colour}
                // Unavailable slots must stand out.
                strokeWidth={colour === UNSERVED ? 2 * BAND : BAND}
                fill="none"
              />
            ))}
            {topology.clustered &&
              topology.ring.map(([fraction, node]) => {
                const [inner, outer] = [
                  toXy(fraction, radius + BAND / 2 + 3),
                  toXy(fraction, radius + BAND / 2 + 8),
                ];
                return (
                  <line
                    key={`${fraction} ${node}`}
                    x1={inner.x}
                    y1={inner.y}
                    x2={outer.x}
                    y2={outer.y}
                    stroke={hueOf(topology, node)}
                  />
                );
              })}
            {nodes.map((node, index) => (
              <g key={node.name} className={node.state === "down" ? css.down : undefined}>
                <text
                  x={list.x}
                  y={rowY(index) + 4}
                  className={route?.node === index ? css.selected : undefined}
                >
                  {truncate(node.name, 13)}
                </text>
                {Array.from({ length: node.cores }, (_, shard) => (
                  <ShardCell
                    key={shard}
                    shard={shard}
                    x={cellsX + shard * step}
                    y={rowY(index) - CELL / 2}
                    width={step - 2}
                    colour={topology.clustered ? hueOf(topology, index) : shardHue(shard)}
                    dimmed={!!route && !(route.node === index && route.shard === shard)}
                  />
                ))}
              </g>
            ))}
            {route ? (
              <RouteLine route={route} toXy={toXy} radius={radius} wide={wide} rowY={rowY} listX={list.x} />
            ) : (
              <text x={centre.x} y={centre.y + 4} textAnchor="middle" className={css.quiet}>
                {topology.groups * topology.slotsPerGroup} slots
              </text>
            )}
          </svg>
        )}
      </div>
      <p>
        The ring shows all hash slots, coloured by {topology.clustered ? "primary node" : "shard"}.
        {topology.clustered &&
          " Ticks mark virtual nodes: a slot belongs to the next one clockwise, unless that node already has its full share."}
      </p>
    </div>
  );
}

type Position = { x: number; y: number };
type PolarToXy = (fraction: number, distance: number) => Position;

const shardHue = (shard: number) => `var(--hue-${shard % HUES})`;
const truncate = (text: string, length: number) =>
  text.length > length ? `${text.slice(0, length - 1)}…` : text;

type ShardCellProps = { shard: number; x: number; y: number; width: number; colour: string; dimmed: boolean };

function ShardCell({ shard, x, y, width, colour, dimmed }: ShardCellProps) {
  return (
    <>
      <rect x={x} y={y} width={width} height={CELL} fill={colour} opacity={dimmed ? 0.3 : 1} />
      {width >= CELL && (
        <text x={x + width / 2} y={y + CELL / 2 + 4} textAnchor="middle" className={css.shard}>
          {shard}
        </text>
      )}
    </>
  );
}

type RouteLineProps = {
  route: KeyRoute;
  toXy: PolarToXy;
  radius: number;
  wide: boolean;
  /** The y coordinate of a node's row. */
  rowY: (node: number) => number;
  listX: number;
};

/** Draws the route from the key in the centre, via its ring position, to its primary. Replicas are dashed. */
function RouteLine({ route, toXy, radius, wide, rowY, listX }: RouteLineProps) {
  const label = truncate(route.key ?? `${route.firstSlot}–${route.lastSlot}`, 24);
  const track = radius + TRACK;
  // The route leaves the ring towards the node list: on the right, or at the bottom.
  const exit = wide ? 0.25 : 0.5;
  const [start, inner, onRing, outer, leave] = [
    toXy(route.position, labelEdge(route.position, label)),
    toXy(route.position, radius - BAND / 2),
    toXy(route.position, radius),
    toXy(route.position, track),
    toXy(exit, track),
  ];
  const clockwise = (exit - route.position + 1) % 1 < 0.5 ? 1 : 0;
  const toNode = (node: number) => {
    const [x, y] = [listX - 8, rowY(node)];
    if (wide) return `M${leave.x},${leave.y} C${leave.x + 50},${leave.y} ${x - 50},${y} ${x},${y}`;
    return `M${leave.x},${leave.y} H18 Q8,${leave.y} 8,${leave.y + 10} V${y - 8} Q8,${y} 16,${y} H${x}`;
  };
  const middle = toXy(0, 0);
  return (
    <g className={css.route}>
      <line x1={start.x} y1={start.y} x2={inner.x} y2={inner.y} />
      {route.replicas.map((node) => (
        <path key={node} d={toNode(node)} className={css.replica} />
      ))}
      {route.node >= 0 && (
        <path
          d={`M${onRing.x},${onRing.y} L${outer.x},${outer.y} A${track},${track} 0 0 ${clockwise} ${leave.x},${leave.y} ${toNode(route.node)}`}
        />
      )}
      <circle cx={onRing.x} cy={onRing.y} r={5} />
      <text x={middle.x} y={middle.y + 4} textAnchor="middle">
        {label}
      </text>
    </g>
  );
}

/** The distance from the centre at which a line in this direction clears the label. */
function labelEdge(fraction: number, label: string): number {
  const [halfWidth, halfHeight] = [label.length * 4 + 8, 14];
  const angle = fraction * 2 * Math.PI;
  return 1 / Math.hypot(Math.sin(angle) / halfWidth, Math.cos(angle) / halfHeight);
}

type Arc = { from: number; to: number; colour: string };

/** Merges adjacent groups of one colour into arcs, measured in fractions of the circle. */
function arcsOf(topology: Topology): Arc[] {
  const { groups, owners, coresOf, clustered } = topology;
  const arcs: Arc[] = [];
  for (let group = 0; group < groups; group++) {
    const colour = clustered ? hueOf(topology, owners[group]) : shardHue(coresOf[group]);
    const last = arcs.at(-1);
    // An SVG arc cannot be a full circle: its end points would coincide.
    if (last?.colour === colour && last.to - last.from < 0.9) last.to = (group + 1) / groups;
    else arcs.push({ from: group / groups, to: (group + 1) / groups, colour });
  }
  return arcs;
}

function arc(toXy: PolarToXy, from: number, to: number, radius: number): string {
  const [start, end] = [toXy(from, radius), toXy(to, radius)];
  return `M${start.x},${start.y} A${radius},${radius} 0 ${to - from > 0.5 ? 1 : 0} 1 ${end.x},${end.y}`;
}
