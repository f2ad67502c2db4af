"""redis-py's register_script: a high score that only grows, and what a script returns.

Invariant: each script takes effect once and completely, through a node that lives on while the leader dies.
"""

import redis
from servers import NODES, leader_dies

RAISE = """
local best = tonumber(redis.call('GET', KEYS[1]) or 0)
redis.call('INCR', KEYS[2])
if tonumber(ARGV[1]) > best then
  redis.call('SET', KEYS[1], ARGV[1], 'EX', 100)
  return {ARGV[1], 'new', KEYS[1]}
end
return {tostring(best), false, 3.99}
"""


def main():
    clients = [redis.Redis(host=host, port=port) for host, port in (NODES * 2)[:2]]
    a, b = clients
    high = a.register_script(RAISE)
    keys = ["best", "games"]
    assert high(keys=keys, args=[10]) == [b"10", b"new", b"best"]
    # Lua's false is nil, and of a number the whole part.
    assert high(keys=keys, args=[5], client=b) == [b"10", None, 3]
    assert 0 < b.ttl("best") <= 100

    pipe = b.pipeline()
    high(keys=keys, args=[20], client=pipe)
    pipe.get("best")
    assert pipe.execute() == [[b"20", b"new", b"best"], b"20"]

    # Known on all nodes, until it is forgotten on all.
    assert a.script_exists(high.sha, "f" * 40) == b.script_exists(high.sha, "f" * 40) == [True, False]
    b.script_flush()
    assert a.script_exists(high.sha) == [False]
    assert high(keys=keys, args=[30]) == [b"30", b"new", b"best"]

    broken = a.register_script("return redis.call('INCR', KEYS[1], 'and more')")
    try:
        broken(keys=["best"])
        raise AssertionError("a wrong call in a script was no error")
    except redis.ResponseError as error:
        assert "Wrong number of args calling Redis command from script" in str(error), error

    games = int(a.get("games"))
    for n in range(200):
        if n == 100:
            leader_dies()
        high(keys=keys, args=[100 + n], client=clients[n % 2])
    assert (a.get("best"), int(b.get("games"))) == (b"299", games + 200)


main()
