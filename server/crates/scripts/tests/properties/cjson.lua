-- Every value that cjson decodes survives a round trip. Returns 1 if ARGV[1] is accepted, else 0.
local function same(one, other)
  if type(one) ~= 'table' or type(other) ~= 'table' then return one == other end
  for key, value in pairs(one) do
    if not same(value, other[key]) then return false end
  end
  for key in pairs(other) do
    if one[key] == nil then return false end
  end
  return true
end

local is_accepted, value = pcall(cjson.decode, ARGV[1])
if not is_accepted then
  assert(value:find(' at character %d+$'), value)
  return 0
end
cjson.encode_number_precision(17)
local is_finite, text = pcall(cjson.encode, value)
if is_finite then
  assert(same(value, cjson.decode(text)), text)
else
  assert(text:find('must not be NaN or Inf'), text)
end
return 1
