-- struct.unpack stays within its data, and agrees with size and pack. ARGV[1] is a format, a
-- newline and the data. Returns 1 if they are accepted, else 0.
local format, data = ARGV[1]:match('^([^\n]*)\n?(.*)$')
local is_fixed, size = pcall(struct.size, format)
local results = { pcall(struct.unpack, format, data) }
if not table.remove(results, 1) then
  assert(not is_fixed or size > #data or results[1]:find('stack overflow'), results[1])
  return 0
end
local len = table.remove(results) - 1
assert(len >= 0 and len <= #data, len)
if is_fixed then
  assert(len == size, size)
  assert(#struct.pack(format, unpack(results)) == size, 'pack has another length')
end
return 1
