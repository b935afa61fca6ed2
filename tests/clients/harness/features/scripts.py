"""Sample scripts and functions, and the counter of scripts that ran alone."""

LIBRARY = """#!lua name=lib
local function add(keys, args) return redis.call('incrby', keys[1], args[1]) end
redis.register_function('add', add)
redis.register_function{function_name='peek', flags={'no-writes'},
    callback=function(keys) return redis.call('get', keys[1]) end}
"""
# The first runs under its key's lock, and the second behind the exclusive gate.
SCRIPTS = ["return redis.call('incr', KEYS[1])", "local call = redis.call return call('incr', KEYS[1] .. '')"]


def forced_exclusive_runs(client):
    """Leaves out the restarts of scripts that a busy machine has delayed."""
    stats = client.info("stats")
    return stats["exclusive_script_runs"] - stats["slow_script_restarts"]
