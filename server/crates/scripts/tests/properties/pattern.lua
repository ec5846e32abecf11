-- string.match, string.find and string.gsub agree. ARGV[1] is a pattern, a newline and the subject.
-- Returns 1 if the pattern matches, else 0.
local pattern, subject = ARGV[1]:match('^([^\n%z]*)\n?(.*)$')
local is_valid, first = pcall(string.match, subject, pattern)
if not is_valid then return 0 end
local start, finish, capture = subject:find(pattern)
-- Without special characters, `find` does a plain substring search.
assert(first == (start and (capture or subject:sub(start, finish))) or pattern:find(')', 1, true), first)
local kept, count = subject:gsub(pattern, '%0', 1)
assert(kept == subject and count == (first and 1 or 0), kept)
return count
