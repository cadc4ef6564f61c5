"""Each rule in VPL, and its meaning in SQL over the table `events`. The SQL ignores arrival order and watermarks."""
import dataclasses

MACROS = """
SET TimeZone = 'Europe/Berlin';
CREATE MACRO hour_of(ts) AS ts // 3600000 * 3600000;
CREATE MACRO day_of(ts) AS epoch_ms(date_trunc('day', to_timestamp(ts // 1000)));
CREATE MACRO shift_of(ts) AS epoch_ms(time_bucket(INTERVAL 8 HOUR, to_timestamp(ts // 1000)::TIMESTAMP)::TIMESTAMPTZ);
"""
BY_DEVICE = "OVER (PARTITION BY dev ORDER BY ts)"
DEVICES = "In.partition_by(dev)"
START = "start: to_int(window_start())"
LOCAL_DAY = '.window(1d, zone: "Europe/Berlin")'


@dataclasses.dataclass
class Rule:
    vpl: str
    sql: str
    # A late message may still be in some results. The SQL must return one row per event and result.
    keeps_late_events: bool = False
    # A late reading can change later results of its device, so only the other devices are compared.
    carries_late_events: bool = False
    is_nested: bool = False
    streams: str = ""


RULES = {
    "filter": Rule("In.where(kw > 90).emit(id)", "SELECT id FROM events WHERE kw > 90"),
    "hourly": Rule(
        f"In.partition_by(topic(1)).window(1h).aggregate(device: topic(1), {START}, n: count(), high: max(kw),"
        " middle: median(kw), oldest: first(kw), newest: last(state))",
        "SELECT dev AS device, hour_of(ts) AS start, count(*) AS n, max(kw) AS high, median(kw) AS middle,"
        " arg_min(kw, ts) AS oldest, arg_max(state, ts) AS newest FROM events GROUP BY ALL",
    ),
    "shifts": Rule(
        f'In.window(8h, zone: "Europe/Berlin").aggregate({START}, ids: sum(id), devices: count_distinct(dev))',
        "SELECT shift_of(ts) AS start, sum(id) AS ids, count(DISTINCT dev) AS devices FROM events GROUP BY ALL",
    ),
    "rollup": Rule(
        f"Hours.partition_by(dev){LOCAL_DAY}.aggregate(dev, {START}, ids: sum(ids), hours: count())",
        "SELECT dev, day_of(ts) AS start, sum(id) AS ids, count(DISTINCT hour_of(ts)) AS hours FROM events GROUP BY ALL",
        streams=f"stream Hours = {DEVICES}.window(1h).aggregate(dev, ids: sum(id))",
    ),
    "sliding": Rule(
        f"{DEVICES}.window(3h, sliding: 1h).aggregate({START}, ids: collect(id)).unnest(ids).emit(start, id: value)",
        "SELECT hour_of(ts) - range * 3600000 AS start, id FROM events, range(3)",
        keeps_late_events=True,
    ),
    "batches": Rule(
        f"{DEVICES}.window(1h).aggregate({START}, ids: collect(id)).unnest(ids).emit(start, id: value)",
        "SELECT hour_of(ts) AS start, id FROM events",
        keeps_late_events=True,
        is_nested=True,
    ),
    "previous": Rule(
        f"{DEVICES}.emit(id, earlier: prev(kw))", f"SELECT id, lag(kw IGNORE NULLS) {BY_DEVICE} AS earlier FROM events"
    ),
    "changes": Rule(
        f"{DEVICES}.changed(state).emit(id)",
        f"SELECT id FROM events WHERE state IS NOT NULL QUALIFY state IS DISTINCT FROM lag(state) {BY_DEVICE}",
    ),
    "sessions": Rule(
        f"{DEVICES}.window(session: 30m).aggregate(opener: first(id), ids: sum(id))",
        f"""WITH gaps AS (SELECT *, ts - lag(ts) {BY_DEVICE} AS gap FROM events),
            numbered AS (SELECT *, count(*) FILTER (gap >= 1800000) {BY_DEVICE} AS number FROM gaps)
        SELECT arg_min(id, ts) AS opener, sum(id) AS ids FROM numbered GROUP BY dev, number""",
    ),
    "energy": Rule(
        f"{DEVICES}{LOCAL_DAY}.aggregate(dev, {START}, used: increase(wh, strict: true)).where(used > 0)",
        f"""WITH rises AS (SELECT *, wh - lag(wh) {BY_DEVICE} AS rise FROM events WHERE wh IS NOT NULL)
        SELECT dev, day_of(ts) AS start, sum(if(rise < 0, wh, rise)) AS used FROM rises GROUP BY ALL HAVING used > 0""",
        carries_late_events=True,
    ),
    "load": Rule(
        f"{DEVICES}.window(1h, keep: 1d).aggregate(dev, {START}, area: round(integral(kw) * 4000)).where(area > 0)",
        f"""WITH lives AS (SELECT dev, min(ts) AS birth, max(ts) + 86400000 AS expiry FROM events GROUP BY dev),
            spans AS (SELECT *, coalesce(lead(ts) {BY_DEVICE}, expiry) AS stop FROM events JOIN lives USING (dev)
                WHERE kw IS NOT NULL),
            hours AS (SELECT dev, unnest(range(hour_of(birth), expiry, 3600000)) AS start FROM lives)
        SELECT dev, start, sum(4 * kw * greatest(0, least(stop, start + 3600000) - greatest(ts, start))) AS area
        FROM spans JOIN hours USING (dev) GROUP BY ALL HAVING area > 0""",
        carries_late_events=True,
    ),
    "absence": Rule(
        "In as a -> not In\n    .partition_by(dev).within(50m).emit(id: a.id)",
        f"SELECT id FROM events QUALIFY lead(ts, 1, 1e15::BIGINT) {BY_DEVICE} - ts >= 3000000",
    ),
    "sequence": Rule(
        "In where kw > 90 as a -> In where kw < 10 as b\n    .partition_by(dev).within(50m).emit(high: a.id, low: b.id)",
        """SELECT a.id AS high, arg_min(b.id, b.ts) AS low FROM events a JOIN events b USING (dev)
        WHERE a.kw > 90 AND b.kw < 10 AND b.ts - a.ts BETWEEN 1 AND 2999999 GROUP BY ALL""",
    ),
    "join": Rule(
        "join(Low, High).on(Low.dev == High.dev).window(2h).emit(low: Low.ids, high: High.ids)",
        """SELECT sum(id) FILTER (kw < 20) AS low, sum(id) FILTER (kw > 80) AS high FROM events
        GROUP BY dev, hour_of(ts) HAVING low + high IS NOT NULL""",
        streams="stream Low = In.where(kw < 20).partition_by(dev).window(1h).aggregate(dev, ids: sum(id))\n"
        "stream High = In.where(kw > 80).partition_by(dev).window(1h).aggregate(dev, ids: sum(id))",
    ),
    "trailing": Rule(
        f"{DEVICES}.window(last: 50m).aggregate(id: last(id), ids: sum(id))",
        "SELECT id, sum(id) OVER (PARTITION BY dev ORDER BY ts RANGE 2999999 PRECEDING) AS ids FROM events",
    ),
}
