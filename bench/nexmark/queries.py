"""Nexmark's queries q0 to q22 in VPL and in SQL. Times are epoch milliseconds.

The definitions are at https://github.com/nexmark/nexmark.
docs/reference/measurements.md lists the differences."""
from typing import NamedTuple


class Query(NamedTuple):
    title: str
    vpl: str
    sql: str
    uses_arrival_time: bool = False


# A program starts with those of these streams that it mentions.
VPL_SOURCES = {
    "People": 'Person.from(mq, topic: "people", time: dateTime, allowed_lateness: 0s, idle: null)',
    "Auctions": 'Auction.from(mq, topic: "auctions", time: dateTime, allowed_lateness: 0s, idle: null)',
    "Bids": 'Bid.from(mq, topic: "bids", time: dateTime, allowed_lateness: 0s, idle: null)',
}

SQL_SOURCES = """
    CREATE VIEW events AS FROM read_json('events.ndjson', format = 'newline_delimited', columns = {
        event_type: VARCHAR, dateTime: BIGINT, extra: VARCHAR, id: BIGINT, name: VARCHAR, city: VARCHAR,
        state: VARCHAR, itemName: VARCHAR, description: VARCHAR, initialBid: BIGINT, reserve: BIGINT, expires: BIGINT,
        seller: BIGINT, category: BIGINT, auction: BIGINT, bidder: BIGINT, price: BIGINT, channel: VARCHAR,
        url: VARCHAR});
    CREATE VIEW people AS SELECT id, name, city, state, dateTime FROM events WHERE event_type = 'Person';
    CREATE VIEW auctions AS
        SELECT id, itemName, description, initialBid, reserve, dateTime, expires, seller, category, extra
        FROM events WHERE event_type = 'Auction';
    CREATE VIEW bids AS
        SELECT auction, bidder, price, channel, url, dateTime, extra FROM events WHERE event_type = 'Bid';
    CREATE VIEW side_input AS
        FROM read_csv('side_input.csv', auto_detect = false, header = true, columns = {key: BIGINT, value: VARCHAR});
"""

# The bids that arrive while their auction is open. No auction lasts 10 s.
VPL_VALID_BIDS = """
    stream Valid = join(stream a = Auctions, stream b = Bids).window(10s)
        .on(a.id == b.auction and b.dateTime >= a.dateTime and b.dateTime <= a.expires)"""
SQL_VALID_BIDS = "auctions a JOIN bids b ON a.id = b.auction AND b.dateTime BETWEEN a.dateTime AND a.expires"

PRICE_RANKS = {"rank1": "price < 10000", "rank2": "price >= 10000 and price < 1000000", "rank3": "price >= 1000000"}


def vpl_counts(name, function, field):
    """Returns aggregate items that count over all bids and over each price rank."""
    ranks = [f"{rank}_{name}: {function}(if {test} then {field} else null)" for rank, test in PRICE_RANKS.items()]
    return ", ".join([f"total_{name}: {function}({field})", *ranks])


def sql_counts(name, argument):
    """Returns columns that count over all bids and over each price rank."""
    ranks = [f"count({argument}) FILTER ({test}) AS {rank}_{name}" for rank, test in PRICE_RANKS.items()]
    return ", ".join([f"count({argument}) AS total_{name}", *ranks])


VPL_BIDS = vpl_counts("bids", "count", "price")
SQL_BIDS = sql_counts("bids", "*")
VPL_DISTINCT = ", ".join(vpl_counts(f"{field}s", "count_distinct", field) for field in ("bidder", "auction"))
SQL_DISTINCT = ", ".join(sql_counts(f"{field}s", f"DISTINCT {field}") for field in ("bidder", "auction"))

QUERIES = {
    "q0": Query(
        "pass through",
        "stream Out = Bids.emit(auction, bidder, price, dateTime, extra)",
        "SELECT auction, bidder, price, dateTime, extra FROM bids",
    ),
    "q1": Query(
        "currency conversion",
        "stream Out = Bids.emit(auction, bidder, price: 0.908 * price, dateTime, extra)",
        "SELECT auction, bidder, 0.908::DOUBLE * price AS price, dateTime, extra FROM bids",
    ),
    "q2": Query(
        "selection",
        "stream Out = Bids.where(auction % 123 == 0).emit(auction, price)",
        "SELECT auction, price FROM bids WHERE auction % 123 = 0",
    ),
    "q3": Query(
        "local item suggestion",
        """
    stream Local = People.where(state in ["OR", "ID", "CA"])
    stream Offers = Auctions.where(category == 10)
    stream Out = join(all Offers, Local).on(Offers.seller == Local.id).window(1d)
        .emit(name: Local.name, city: Local.city, state: Local.state, id: Offers.id)""",
        """
    SELECT name, city, state, a.id FROM auctions a JOIN people p ON seller = p.id
    WHERE category = 10 AND state IN ('OR', 'ID', 'CA')""",
    ),
    "q4": Query(
        "average price for a category",
        f"""{VPL_VALID_BIDS}
        .emit(id: a.id, category: a.category, price: b.price)
    stream Sold = Valid.partition_by(id).window(session: 10s).aggregate(category: last(category), price: max(price))
    stream Out = Sold.partition_by(category).window(months: 1).aggregate(category, mean: avg(price))""",
        f"""
    WITH sold AS (SELECT category, max(price) AS price FROM {SQL_VALID_BIDS} GROUP BY id, category)
    SELECT category, avg(price) AS mean FROM sold GROUP BY category""",
    ),
    "q5": Query(
        "hot items",
        """
    stream Counts = Bids.partition_by(auction).window(10s, sliding: 2s).aggregate(auction, num: count())
    stream Most = Counts.partition_by().window(2s).aggregate(num: max(num))
    stream Out = join(all Counts, Most).on(num).window(1s).emit(auction: Counts.auction, num: Counts.num)""",
        """
    SELECT auction, count(*) AS num FROM (SELECT auction, dateTime // 2000 - hop AS slide FROM bids, range(5) r(hop))
    GROUP BY auction, slide QUALIFY num = max(num) OVER (PARTITION BY slide)""",
    ),
    "q6": Query(
        "average selling price by seller",
        f"""{VPL_VALID_BIDS}
        .emit(id: a.id, seller: a.seller, price: b.price)
    stream Sold = Valid.partition_by(id).window(session: 10s).aggregate(seller: last(seller), price: max(price))
    stream Out = Sold.partition_by(seller).window(last: 10).aggregate(seller, mean: avg(price))""",
        f"""
    WITH sold AS (
        SELECT seller, max(price) AS price, max(b.dateTime) AS last_bid FROM {SQL_VALID_BIDS} GROUP BY id, seller)
    SELECT seller, avg(price) OVER (PARTITION BY seller ORDER BY last_bid ROWS 9 PRECEDING) AS mean FROM sold""",
    ),
    "q7": Query(
        "highest bid",
        """
    stream Highest = Bids.window(10s).aggregate(price: max(price), until: to_int(window_end()))
    stream Out = join(all Bids, Highest).on(price and Bids.dateTime <= Highest.until).window(10s)
        .emit(auction: Bids.auction, price: Bids.price, bidder: Bids.bidder, dateTime: Bids.dateTime,
            extra: Bids.extra)""",
        """
    WITH highest AS (SELECT max(price) AS price, (dateTime // 10000 + 1) * 10000 AS until FROM bids GROUP BY until)
    SELECT auction, price, bidder, dateTime, extra FROM bids JOIN highest USING (price)
    WHERE dateTime BETWEEN until - 10000 AND until""",
    ),
    "q8": Query(
        "monitor new users",
        """
    stream New = People.partition_by(id).window(10s).aggregate(id, name: last(name), start: window_start())
    stream Sellers = Auctions.partition_by(seller).window(10s).aggregate(seller, n: count())
    stream Out = join(New, Sellers).on(New.id == Sellers.seller)
        .emit(id: New.id, name: New.name, starttime: to_int(New.start))""",
        """
    SELECT DISTINCT p.id, name, p.dateTime // 10000 * 10000 AS starttime
    FROM people p JOIN auctions a ON p.id = seller AND p.dateTime // 10000 = a.dateTime // 10000""",
    ),
    "q9": Query(
        "winning bids",
        f"""{VPL_VALID_BIDS}
    stream Out = Valid.partition_by(a.id).window(session: 10s).aggregate(lot: first(a), won: top(1, b.price, b)[0])
        .emit(id: lot.id, itemName: lot.itemName, description: lot.description, initialBid: lot.initialBid,
            reserve: lot.reserve, dateTime: lot.dateTime, expires: lot.expires, seller: lot.seller,
            category: lot.category, extra: lot.extra, auction: won.auction, bidder: won.bidder, price: won.price,
            bid_dateTime: won.dateTime, bid_extra: won.extra)""",
        f"""
    SELECT a.*, auction, bidder, price, b.dateTime AS bid_dateTime, b.extra AS bid_extra FROM {SQL_VALID_BIDS}
    QUALIFY row_number() OVER (PARTITION BY id ORDER BY price DESC, b.dateTime) = 1""",
    ),
    "q10": Query(
        "log to file system",
        """
    stream Out = Bids.emit(auction, bidder, price, dateTime, extra, dt: date(event_time()),
        hm: format_time(event_time(), "%H:%M"))""",
        """
    SELECT auction, bidder, price, dateTime, extra, epoch_ms(dateTime)::DATE AS dt,
        strftime(epoch_ms(dateTime), '%H:%M') AS hm
    FROM bids""",
    ),
    "q11": Query(
        "user sessions",
        """
    stream Out = Bids.partition_by(bidder).window(session: 10s)
        .aggregate(bidder, bid_count: count(), starttime: to_int(window_start()), endtime: to_int(window_end()))""",
        """
    WITH gaps AS (
        SELECT bidder, dateTime, dateTime - lag(dateTime, 1, 0) OVER (PARTITION BY bidder ORDER BY dateTime) AS gap
        FROM bids),
    visits AS (SELECT *, sum((gap >= 10000)::INT) OVER (PARTITION BY bidder ORDER BY dateTime) AS visit FROM gaps)
    SELECT bidder, count(*) AS bid_count, min(dateTime) AS starttime, max(dateTime) + 10000 AS endtime
    FROM visits GROUP BY bidder, visit""",
    ),
    "q12": Query(
        "processing time windows",
        """
    stream Out = Bid.from(mq, topic: "bids").partition_by(bidder).window(10s)
        .aggregate(bidder, bid_count: count(), starttime: to_int(window_start()), endtime: to_int(window_end()))""",
        """
    SELECT bidder, count(*) AS bid_count, dateTime // 10000 * 10000 AS starttime, starttime + 10000 AS endtime
    FROM bids GROUP BY bidder, starttime""",
        uses_arrival_time=True,
    ),
    "q13": Query(
        "bounded side input join",
        """
    table Side = csv("side_input.csv")
    stream Out = Bids.lookup(Side, key: auction % 10000).where(Side.value is not null)
        .emit(auction, bidder, price, dateTime, value: Side.value)""",
        "SELECT auction, bidder, price, dateTime, value FROM bids JOIN side_input ON key = auction % 10000",
    ),
    "q14": Query(
        "calculation",
        """
    fn period(h): if h >= 8 and h <= 18 then "dayTime" else if h <= 6 or h >= 20 then "nightTime" else "otherTime"
    stream Out = Bids.where(0.908 * price > 1000000 and 0.908 * price < 50000000)
        .emit(auction, bidder, price: 0.908 * price, bidTimeType: period(hour(event_time(), "UTC")), dateTime, extra,
            c_counts: len(extra) - len(replace(extra, "c", "")))""",
        """
    SELECT auction, bidder, euros AS price,
        CASE WHEN h BETWEEN 8 AND 18 THEN 'dayTime' WHEN h <= 6 OR h >= 20 THEN 'nightTime' ELSE 'otherTime' END
            AS bidTimeType,
        dateTime, extra, len(extra) - len(replace(extra, 'c', '')) AS c_counts
    FROM (SELECT *, 0.908::DOUBLE * price AS euros, hour(epoch_ms(dateTime)) AS h FROM bids)
    WHERE euros > 1000000 AND euros < 50000000""",
    ),
    "q15": Query(
        "bidding statistics",
        f"stream Out = Bids.window(1d).aggregate(day: date(window_start()), {VPL_BIDS}, {VPL_DISTINCT})",
        f"SELECT epoch_ms(dateTime)::DATE AS day, {SQL_BIDS}, {SQL_DISTINCT} FROM bids GROUP BY day",
    ),
    "q16": Query(
        "channel statistics",
        f"""
    stream Out = Bids.partition_by(channel).window(1d).aggregate(channel, day: date(window_start()),
        minute: format_time(max(event_time()), "%H:%M"), {VPL_BIDS}, {VPL_DISTINCT})""",
        f"""
    SELECT channel, epoch_ms(dateTime)::DATE AS day, strftime(epoch_ms(max(dateTime)), '%H:%M') AS minute,
        {SQL_BIDS}, {SQL_DISTINCT}
    FROM bids GROUP BY channel, day""",
    ),
    "q17": Query(
        "auction statistics",
        f"""
    stream Out = Bids.partition_by(auction).window(1d).aggregate(auction, day: date(window_start()), {VPL_BIDS},
        min_price: min(price), max_price: max(price), avg_price: avg(price), sum_price: sum(price))""",
        f"""
    SELECT auction, epoch_ms(dateTime)::DATE AS day, {SQL_BIDS}, min(price) AS min_price, max(price) AS max_price,
        avg(price) AS avg_price, sum(price)::BIGINT AS sum_price
    FROM bids GROUP BY auction, day""",
    ),
    "q18": Query(
        "last bid",
        "stream Out = Bids.partition_by([bidder, auction]).debounce(10s)",
        "FROM bids QUALIFY row_number() OVER (PARTITION BY bidder, auction ORDER BY dateTime DESC) = 1",
    ),
    "q19": Query(
        "top 10 bids of an auction",
        """
    stream Out = Bids.partition_by(auction).window(session: 10s).aggregate(auction, best: top(10, price, Bids))
        .unnest(best).emit(*, rank_number: (prev(rank_number) ?? 0) + 1)""",
        """
    SELECT *, row_number() OVER (PARTITION BY auction ORDER BY price DESC, dateTime) AS rank_number FROM bids
    QUALIFY rank_number <= 10""",
    ),
    "q20": Query(
        "expand bid with auction",
        """
    stream Lot = Auctions.where(category == 10)
    stream Out = join(all Bids, Lot).on(Bids.auction == Lot.id).window(10s)
        .emit(auction: Bids.auction, bidder: Bids.bidder, price: Bids.price, channel: Bids.channel, url: Bids.url,
            dateTime: Bids.dateTime, extra: Bids.extra, itemName: Lot.itemName, description: Lot.description,
            initialBid: Lot.initialBid, reserve: Lot.reserve, auction_dateTime: Lot.dateTime, expires: Lot.expires,
            seller: Lot.seller, category: Lot.category, auction_extra: Lot.extra)""",
        """
    SELECT b.*, itemName, description, initialBid, reserve, a.dateTime AS auction_dateTime, expires, seller, category,
        a.extra AS auction_extra
    FROM bids b JOIN auctions a ON auction = id WHERE category = 10""",
    ),
    "q21": Query(
        "add channel id",
        """
    const ids = {apple: "0", google: "1", facebook: "2", baidu: "3"}
    stream Out = Bids.emit(auction, bidder, price, channel,
            channel_id: ids[lower(channel)] ?? extract(url, "(&|^)channel_id=([^&]*)", 2))
        .where(channel_id is not null)""",
        """
    SELECT auction, bidder, price, channel,
        CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' WHEN 'facebook' THEN '2' WHEN 'baidu' THEN '3'
            ELSE regexp_extract(url, '(&|^)channel_id=([^&]*)', 2) END AS channel_id
    FROM bids WHERE channel_id <> ''""",
    ),
    "q22": Query(
        "URL directories",
        """
    stream Out = Bids.emit(auction, bidder, price, channel,
        dir1: split(url, "/")[3], dir2: split(url, "/")[4], dir3: split(url, "/")[5])""",
        """
    SELECT auction, bidder, price, channel,
        split(url, '/')[4] AS dir1, split(url, '/')[5] AS dir2, split(url, '/')[6] AS dir3
    FROM bids""",
    ),
}
