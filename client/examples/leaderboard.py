"""A leaderboard, written for Redis. It knows nothing of Quorate.

    python3 client/examples/leaderboard.py --games 1000

Players play games side by side. Each game is booked once, also if its connection breaks. At last the board is printed,
and compared with what was played. It expects one order of all commands, as one Redis server has.
"""

import argparse
import collections
import random
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis

PLAYERS = ["ada", "bob", "cyd", "dee", "eve", "fay", "gus", "hal"]
RECENT_GAMES = 5


class Leaderboard:
    def __init__(self, server, season):
        self.server = server
        self.board, self.prefix = f"{season}:board", f"{season}:player:"

    def join(self, player):
        self.server.hset(self.prefix + player, mapping={"name": player.title(), "games": 0})
        self.server.zadd(self.board, {player: 0}, nx=True)

    def book(self, player, game, points):
        """Adds a player's game, unless it is the last one that was booked."""
        profile = self.prefix + player

        def add(pipe):
            if pipe.hget(profile, "last") == game:
                return
            pipe.multi()
            pipe.hset(profile, "last", game)
            pipe.hincrby(profile, "games", 1)
            pipe.zincrby(self.board, points, player)
            pipe.lpush(f"{profile}:recent", points)
            pipe.ltrim(f"{profile}:recent", 0, RECENT_GAMES - 1)

        self.server.transaction(add, profile)

    def top(self, count):
        """Rank, profile, score and recent points of the best players."""
        best = self.server.zrevrange(self.board, 0, count - 1, withscores=True)
        for rank, (player, score) in enumerate(best, 1):
            recent = self.server.lrange(f"{self.prefix}{player}:recent", 0, -1)
            yield rank, self.server.hgetall(self.prefix + player), int(score), recent


def patiently(action):
    """Tries again while the server is away."""
    deadline = time.monotonic() + 60
    while True:
        try:
            return action()
        except redis.RedisError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=6379)
    parser.add_argument("--games", type=int, default=100, help="of each player")
    options = parser.parse_args()
    server = redis.Redis(options.host, options.port, decode_responses=True)
    leaderboard = Leaderboard(server, season=uuid.uuid4().hex[:8])
    played = collections.Counter()

    def play(player):
        patiently(lambda: leaderboard.join(player))
        for game in range(options.games):
            points = random.randint(1, 100)
            patiently(lambda: leaderboard.book(player, str(game), points))
            played[player.title()] += points

    with ThreadPoolExecutor(len(PLAYERS)) as pool:
        list(pool.map(play, PLAYERS))

    top = patiently(lambda: list(leaderboard.top(len(PLAYERS))))
    for rank, profile, score, recent in top:
        print(f"{rank}. {profile['name']} {score:8} in {profile['games']} games, lately {' '.join(recent)}")
    booked = {profile["name"]: (score, int(profile["games"])) for _, profile, score, _ in top}
    if booked != {name: (points, options.games) for name, points in played.items()}:
        sys.exit(f"the board is wrong: played were {dict(played)}")


if __name__ == "__main__":
    main()
