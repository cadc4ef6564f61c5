"""Generates the events of Nexmark's auction site as NDJSON, with the benchmark's usual proportions and skew."""
import json
import random
import string

# Events are 1 ms apart. They start at 2026-01-01T23:59:50Z, so that the daily reports cover two days.
START_MS = 1767311990000
# Each cycle of events has one person, then the auctions, and then bids.
CYCLE_EVENTS = 50
CYCLE_AUCTIONS = 3
FIRST_ID = 1000
ACTIVE_PEOPLE = 1000
OPEN_AUCTIONS = 100
# An event may refer to this many people or auctions that have not appeared yet.
ID_LEAD = 10
HOT_CHANNELS = ["Google", "Facebook", "Baidu", "Apple"]
CHANNELS = 10_000
SIDE_INPUT_ROWS = 10_000


class Marketplace:
    """Creates the same events on every run."""

    def __init__(self):
        self.rng = random.Random(1)
        self.people = self.auctions = 0
        self.letters = "".join(self.rng.choices(string.ascii_lowercase, k=100_000))
        self.hot_channels = [(name, self.url()) for name in HOT_CHANNELS]
        self.channels = [(f"channel-{i}", self.url() + (f"&channel_id={i}" if i % 10 else "")) for i in range(CHANNELS)]

    def text(self, mean_length):
        start = self.rng.randrange(len(self.letters) - 2 * mean_length)
        return self.letters[start : start + round(mean_length * self.rng.uniform(0.8, 1.2))]

    def url(self):
        return f"https://www.example.com/{self.text(4)}/{self.text(4)}/{self.text(4)}/item.htm?query=1"

    def price(self):
        return round(100 * 10 ** self.rng.uniform(0, 6))

    def pick_id(self, count, recent, hot_share):
        """Returns one of the `recent` newest of `count` ids, or the hot id, which changes after every 100 ids."""
        if self.rng.random() < hot_share:
            return FIRST_ID + (count - 1) // 100 * 100
        return FIRST_ID + self.rng.randrange(max(0, count - recent), count + ID_LEAD)

    def person(self, now_ms):
        self.people += 1
        return {
            "event_type": "Person",
            "id": FIRST_ID + self.people - 1,
            "name": f"{self.text(5)} {self.text(6)}",
            "emailAddress": f"{self.text(7)}@example.com",
            "creditCard": f"{self.rng.randrange(10**16):016}",
            "city": self.text(8),
            "state": self.rng.choice(["AZ", "CA", "ID", "OR", "WA", "WY"]),
            "dateTime": now_ms,
            "extra": self.text(135),
        }

    def auction(self, now_ms):
        self.auctions += 1
        initial_bid = self.price()
        return {
            "event_type": "Auction",
            "id": FIRST_ID + self.auctions - 1,
            "itemName": self.text(11),
            "description": self.text(50),
            "initialBid": initial_bid,
            "reserve": initial_bid + self.price(),
            "dateTime": now_ms,
            "expires": now_ms + self.rng.randint(1, 2 * OPEN_AUCTIONS * CYCLE_EVENTS // CYCLE_AUCTIONS),
            "seller": self.pick_id(self.people, ACTIVE_PEOPLE, 0.75),
            "category": self.rng.randint(10, 14),
            "extra": self.text(390),
        }

    def bid(self, now_ms):
        channel, url = self.rng.choice(self.hot_channels if self.rng.random() < 0.5 else self.channels)
        return {
            "event_type": "Bid",
            "auction": self.pick_id(self.auctions, OPEN_AUCTIONS, 0.5),
            "bidder": self.pick_id(self.people, ACTIVE_PEOPLE, 0.75),
            "price": self.price(),
            "channel": channel,
            "url": url,
            "dateTime": now_ms,
            "extra": self.text(68),
        }


def write_events(path, count):
    market, encoder = Marketplace(), json.JSONEncoder(separators=(",", ":"))
    with open(path, "w", encoding="utf-8") as file:
        for i in range(count):
            position = i % CYCLE_EVENTS
            make = market.person if position == 0 else market.auction if position <= CYCLE_AUCTIONS else market.bid
            file.write(encoder.encode(make(START_MS + i)) + "\n")


def write_side_input(path):
    path.write_text("key,value\n" + "".join(f"{i},value-{i}\n" for i in range(SIDE_INPUT_ROWS)))
