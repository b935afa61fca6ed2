-- The changes that no single Valkey command can make. batch.py calls this inside its transaction.
-- ARGV is the operation, the database, the database of its metadata, and the operation's arguments.
local db, metadata_db, key = ARGV[2], ARGV[3], KEYS[1]

local function call_in(database, ...)
  redis.call('SELECT', database)
  return redis.call(...)
end

local function call(...) return call_in(db, ...) end
local function metadata(...) return call_in(metadata_db, ...) end

local edits = {}

-- Replaces `count` list items at `index` by `value`, or by nothing. Works from the nearer end.
function edits.splice(index, count, value)
  local pop, push, kept = 'LPOP', 'LPUSH', tonumber(index)
  local rest = call('LLEN', key) - index
  count = math.min(count, rest)
  local after = rest - count
  if after < kept then pop, push, kept = 'RPOP', 'RPUSH', after end
  local items = call(pop, key, kept + count)
  if value then call(push, key, value) end
  for at = kept, 1, -1 do call(push, key, items[at]) end
end

-- All positions have the score 0, so they sort bytewise, and the rank of one is its item's index.
function edits.lput(position, value)
  local added = metadata('ZADD', 'positions:' .. key, 0, position)
  edits.splice(metadata('ZRANK', 'positions:' .. key, position), 1 - added, value)
end

function edits.ldel(position)
  local index = metadata('ZRANK', 'positions:' .. key, position)
  if not index then return end
  metadata('ZREM', 'positions:' .. key, position)
  edits.splice(index, 1)
end

-- An entry from another region can have a smaller id than the last. XADD refuses it, so the stream is rebuilt.
function edits.xadd(id, ...)
  redis.call('SELECT', db)
  if not redis.pcall('XADD', key, id, ...).err then return end
  local before, after = call('XRANGE', key, '-', id), call('XRANGE', key, id, '+')
  local function restore(entries)
    for _, entry in ipairs(entries) do
      if entry[1] ~= id then call('XADD', key, entry[1], unpack(entry[2])) end
    end
  end
  call('DEL', key)
  restore(before)
  call('XADD', key, id, ...)
  restore(after)
end

function edits.xtrim(count)
  call('XTRIM', key, 'MAXLEN', math.max(0, call('XLEN', key) - count))
end

-- CRC-16/XMODEM of the key or its {tag}. CLUSTER KEYSLOT is not available outside cluster mode.
local function hash_slot(name)
  local tag, crc = name:match('{(.-)}'), 0
  if tag and tag ~= '' then name = tag end
  for at = 1, #name do
    crc = bit.bxor(crc, name:byte(at) * 256)
    for _ = 1, 8 do
      crc = bit.band(bit.bxor(crc * 2, crc >= 0x8000 and 0x1021 or 0), 0xffff)
    end
  end
  return crc % 16384
end

-- Removes the keys in ranges of hash slots, such as "0-99,250", and their metadata, which has the given prefixes.
function edits.flushslots(ranges, ...)
  local is_flushed = {}
  for first, last in ranges:gmatch('(%d+)-?(%d*)') do
    for slot = tonumber(first), tonumber(last) or tonumber(first) do is_flushed[slot] = true end
  end
  for _, name in ipairs(call('KEYS', '*')) do
    if is_flushed[hash_slot(name)] then
      call('DEL', name)
      for _, prefix in ipairs({ ... }) do metadata('DEL', prefix .. name) end
    end
  end
end

edits[ARGV[1]](unpack(ARGV, 4))
