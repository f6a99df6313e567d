-- The operations whose results C leaves to the processor or to the compiler.

local numbers = {
  0, 1, -1, 0.1, -2.5, 1 / 3, 10, 1e15 + 0.5, 1e300, -1e300, 1e-320, 2147483647, 2147483648,
  -2147483649, 4294967296, 4294967297, 9223372036854775808, -9223372036854775808, 1e19, -1e19, 2e19,
}
-- Minus zero, infinities, and quiet and signalling NaNs of both signs.
for bits in ('8000 7ff0 fff0 7ff8 fff8 7ffc 7ff4 fff2'):gmatch('%x+') do
  numbers[#numbers + 1] = number(bits .. '000000000000')
end

-- The sign and payload of a NaN; a fused multiply-add in `%`; metamethods' path for strings.
for _, a in ipairs(numbers) do
  for _, b in ipairs(numbers) do
    show('arithmetic', a, b, a + b, a - b, a * b, a / b, a % b, a < b, a <= b, a == b)
    local text = tostring(a)
    show('coerced', text, b, text + b, text - b, text * b, text / b, text % b, b + text, b * text)
    local turns, last = 0, nil
    for at = a, 3, b do
      turns, last = turns + 1, at
      if turns == 3 then break end
    end
    show('loop', turns, last)
  end
end

-- Casts to integers.
for _, a in ipairs(numbers) do
  show('negated', a, -a, tostring(a), tonumber(tostring(a)))
  for format in ('%d %i %u %x %o %c %5.2f %g %.17g %e %q'):gmatch('%S+') do
    show(format, pcall(string.format, format, a))
  end
  local list = { 1, 2, 3 }
  show('index', list[a], pcall(rawget, list, a))
  show('string', ('abc'):sub(a), ('abc'):sub(1, a), ('abc'):byte(a), ('abc'):find('b', a))
  show('char', pcall(string.char, a))
  show('rep', pcall(string.rep, '', a % 3))
  show('select', pcall(select, a, 'x', 'y'))
  show('unpack', pcall(unpack, list, a, a))
  show('concat', pcall(table.concat, list, ',', a, a))
  show('remove', pcall(table.remove, list, a))
  show('base', pcall(tonumber, '10', a))
end
for text in ('0x10 0x1p4 -0x1 0xffffffffffffffffff 1e999 nan -nan nan(0x123) inf 1e-400'):gmatch('%S+') do
  show('numeral', text, tonumber(text), tonumber(text, 16), tonumber(text, 36))
end
show('folded', 5.5 % 0.1, 1e15 % 0.7, 1e308 * 10, -0, 0 / 0, -(0 / 0), 1 % 0)

-- Bytes above 127, which are negative in a signed char.
local keys = {}
for byte = 0, 255 do
  local char = string.char(byte)
  keys[char], keys[char:rep(40) .. byte] = byte, byte
  show('byte', char:byte(), char:upper(), char:lower(), char < 'a', ('%q'):format(char))
  show('class', char:gsub('[%a%c%d%p%s]', '.'), char:find('[\100-\200]'), char:find('%f[\200]'))
  show('pattern', pcall(string.find, 'a\200' .. char, char))
  show('escape', pcall(string.gsub, 'a', 'a', '%' .. char))
  show('option', pcall(string.format, '%' .. char, 1))
  show('token', select(2, loadstring('return a' .. char .. 'b')))
end

-- The order of a table follows the hashes of its keys.
for _, a in ipairs(numbers) do
  if a == a then keys[a] = a end
end
for key in pairs(keys) do show('order', key) end
