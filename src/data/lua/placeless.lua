-- Functions for the prelude that stand where Redis has code of C. So errors name no place in this file.

local select, type = select, type

local function packed(...)
  return { n = select('#', ...), ... }
end

-- The host's `pcall` can return only a few results. So they go through it as one.
local function together(f)
  if type(f) ~= 'function' then
    return f
  end
  return function(...)
    return packed(f(...))
  end
end

local function less(a, b)
  return a < b
end

return { together = together, less = less }
