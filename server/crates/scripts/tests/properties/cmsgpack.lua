-- Every value that cmsgpack unpacks survives a round trip. Returns 1 if ARGV[1] is accepted, else
-- 0.
local WRITTEN_DEPTH = 16

-- Table keys lose their identity in a round trip, so they are skipped.
local function within(one, other, depth)
  if type(one) ~= 'table' then return one == other or one ~= one and other ~= other end
  if depth == WRITTEN_DEPTH then return true end
  if type(other) ~= 'table' then return false end
  for key, value in pairs(one) do
    if type(key) ~= 'table' and not within(value, other[key], depth + 1) then return false end
  end
  return true
end

local is_whole = pcall(cmsgpack.unpack, ARGV[1])
local is_accepted, offset, value = pcall(cmsgpack.unpack_one, ARGV[1])
assert(is_accepted or not is_whole, offset)
if not is_accepted then return 0 end
assert(offset == -1 or offset > 0 and offset < #ARGV[1], offset)
-- A table that is nested too deeply is encoded as nil, which is not a valid key.
local is_read, copy = pcall(cmsgpack.unpack, cmsgpack.pack(value))
assert(is_read or copy == 'table index is nil', copy)
assert(not is_read or within(value, copy, 0) and within(copy, value, 0), 'the round trip has changed the value')
return 1
