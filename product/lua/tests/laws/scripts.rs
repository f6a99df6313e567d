//! Makes a script of arbitrary bytes. Each byte picks a rule of a grammar, so most scripts compile
//! and reach the libraries, and a small change of the bytes is a small change of the script.

/// In a rule, `$x` stands for any rule of the list that [`rules`] gives for `x`. The first rule of
/// each list leads to an end.
const STATEMENTS: &[&str] = &[
    "note($e)",
    "note($c)",
    "note($c)",
    "$v = $e",
    "$v, $v = $c",
    "$v[$e] = $e",
    "try(function(...) $b $b end, $e, $e)",
    "local $v, $v = $e, $e $b",
    "if $e then $b elseif $e then $b else $b end",
    "for i = 1, $i do $b $v = i end",
    "for i = $n, $n, $n do note(i) if $e then break end end",
    "for k, v in pairs($t) do note(k, v) $b end",
    "for k, v in ipairs($t) do $v = v end",
    "for k, v, w in string.gmatch($s, '$p') do note(k, v, w) end",
    "for k in $e, $e, $e, $e do $b break end",
    "repeat local x = $e $v = function() return x end until $e or true",
    "while $e do $b break end",
    "do local co = coroutine.create($f) note(coroutine.resume(co, $e)) $b \
     note(coroutine.resume(co, $e), coroutine.status(co)) end",
    "collectgarbage() for i = 1, 200 do local garbage = {i .. 'x'} end",
    "do local t = {} for i = 1, $i do t[$e] = $e end $v = t end",
    "--[==[ ]] ]=] ]==] $b",
];

const CALLS: &[&str] = &[
    "type($v)",
    "$v($e, $e)",
    "$l($e)",
    "$l($e, $e)",
    "$l($e, $e, $e)",
    "$l($s, $n, $n)",
    "$l($t, $n, $n)",
    "$l($n, $n)",
    "$l(unpack($t))",
    "($f)($e, $c)",
    "pcall($f, $e)",
    "xpcall($f, $f)",
    "coroutine.wrap($f)($e)",
    "coroutine.yield($e)",
    "error($e, $n)",
    "loadstring([=====[$b]=====], $s)()",
    "load(pieces([=====[$b]=====], $i, $f))",
    "string.find($s, '$p', $n)",
    "string.find($s, $s, $n, true)",
    "string.match($s, '$p')",
    "string.gsub($s, '$p', $e)",
    "string.gsub($s, '$p', '%0%1%%')",
    "string.gsub($s, '$p', $f, $n)",
    "string.format('$o $o', $n, $e)",
    "string.dump($f)",
    "table.sort($t, $f)",
    "table.insert($t, $n, $e)",
    "table.concat($t, $s)",
    "cjson.encode($t)",
    "cjson.decode([=[$j]=])",
    "cjson.new().decode(cjson.encode($e))",
    "cmsgpack.unpack(cmsgpack.pack($e, $e))",
    "cmsgpack.unpack_limit($s, $n, $n)",
    "cmsgpack.unpack_one(cmsgpack.pack($s, $t), $i)",
    "struct.pack('$u', $n, $e, $s)",
    "struct.unpack('$u', $s, $n)",
    "struct.size('$u')",
    "redis.call('echo', $e)",
    "redis.pcall($s, $n, $e)",
];

const EXPRESSIONS: &[&str] = &[
    "$v",
    "$n",
    "$s",
    "$t",
    "$f",
    "$c",
    "$n",
    "$s",
    "nil",
    "true",
    "false",
    "cjson.null",
    "...",
    "$v[$e]",
    "($n $a $n)",
    "($e $a $e)",
    "($s .. $e)",
    "(not $e)",
    "(- $e)",
    "#$v",
    "_G",
    "$l",
];

const TABLES: &[&str] = &[
    "{}",
    "c",
    "{3, 1, 2, 5, 4}",
    "{$e, $e, $e}",
    "{$s, $s, $n}",
    "{x = $e, [$s] = $e, [$n] = $t}",
    "{[$t] = 1, [$f] = 2, $c}",
    "{string.byte($s, 1, -1)}",
    "setmetatable({$e}, {__$m = $f, __$m = $e})",
    "setmetatable({[{}] = {}, {}}, {__mode = 'kv'})",
    "{err = $s}",
    "{ok = $s}",
    "{map = $t, set = $t}",
    "{double = $n, big_number = $s}",
    "{verbatim_string = {format = $s, string = $s}}",
];

const FUNCTIONS: &[&str] = &[
    "function(...) return ... end",
    "function(a, b, ...) return $e end",
    "function(...) $b return $c end",
    "function(a, b, ...) return a < b end",
    "function(a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, ...) $b return arg end",
    "function(...) local function f(n) return n > 0 and f(n - 1) + 1 or 0 end return f($n) end",
    "function(...) local function f(...) return $l(f, f) end return f() end",
    "$l",
];

const STRINGS: &[&str] = &[
    "'a'",
    "''",
    "b",
    "ARGV[1]",
    "'hello (big) world 42'",
    "'10'",
    "' 0x1F '",
    "'a\\0b\\r\\n\\255'",
    "[==[\n]]x]==]",
    "'$p'",
    "string.rep($s, $i)",
    "string.rep('ab', 4200)",
    "tostring($n)",
];

const PATTERNS: &[&str] = &[
    "a", "$p$p", "$p$p$p", "($p)", ".", ".-", ".*", "%a+", "%d?", "%s*", "[^%s]+", "[a-f%]]", "^",
    "$", "()", "%b()", "%f[%w]", "%1", "%z", "%", "[", "(", ")", "\\0",
];

const JSON: &[&str] = &[
    "1",
    "[$j, $j]",
    "{\"a\": $j, \"\": $j}",
    "[]",
    "{}",
    "null",
    "true",
    "-0.5e3",
    "1e999",
    "0x1F",
    "nan",
    "\"\\u00e9\\ud83d\\ude00\\n\"",
    "\"\\ud83d\"",
    "[$j,",
    "{$j}",
    "\"",
    "-",
];

const LIBRARY: &str = "type assert error getmetatable setmetatable ipairs next pairs pcall xpcall \
    rawequal rawget rawset select tonumber tostring unpack load loadstring gcinfo collectgarbage \
    coroutine.create coroutine.resume coroutine.running coroutine.status coroutine.wrap \
    coroutine.yield string.byte string.char string.dump string.find string.format string.gmatch \
    string.gsub string.len string.lower string.match string.rep string.reverse string.sub \
    string.upper table.concat table.foreach table.foreachi table.getn table.insert table.maxn \
    table.remove table.sort math.floor math.fmod math.frexp math.ldexp math.max math.modf \
    math.pow math.random math.randomseed math.log bit.arshift bit.band bit.rol bit.tobit \
    bit.tohex cjson.decode cjson.encode cjson.new cjson.encode_sparse_array cjson.encode_max_depth \
    cjson.encode_invalid_numbers cjson.encode_number_precision cjson.decode_invalid_numbers \
    cjson.decode_array_with_array_mt cmsgpack.pack cmsgpack.unpack cmsgpack.unpack_one \
    struct.pack struct.size struct.unpack redis.call redis.error_reply redis.log redis.setresp \
    redis.sha1hex redis.status_reply os.clock";

/// The rules of a letter.
fn rules(letter: char) -> Vec<&'static str> {
    let words = |text: &'static str| text.split(' ').collect();
    match letter {
        'a' => words("+ - * / % ^ == ~= < <= and or .."),
        'b' => STATEMENTS.to_vec(),
        'c' => CALLS.to_vec(),
        'e' => EXPRESSIONS.to_vec(),
        'f' => FUNCTIONS.to_vec(),
        'i' => words("1 0 2 3 7 40 300"),
        'j' => JSON.to_vec(),
        'l' => words(LIBRARY),
        'm' => words("index newindex call add concat eq lt le unm tostring metatable gc mode"),
        'n' => words(
            "1 0 2 3 (-1) (-3) 0.5 17 255 7999 2^31-1 2^31 (-2^31) 2^32 2^53 2^63 (-2^63) 2^64 \
             1e17 1e308 1e-320 (1/0) (-1/0) (0/0) a",
        ),
        'o' => words("%d %s %q %c %x %u %5.2f %-99.99f %g %+e %099d %.3s %% % %y"),
        'p' => PATTERNS.to_vec(),
        's' => STRINGS.to_vec(),
        't' => TABLES.to_vec(),
        'u' => words("b $u$u $u$u$u > < ! !4 x B h H l L T i I3 i32 i0 f d s c c0 c5 c2147483647"),
        'v' => words("a b c d"),
        _ => unreachable!("no rule names {letter}"),
    }
}

/// The start of every script. The reply contains all values passed to `note`.
const HEAD: &str = "local a, b, c, d, notes = 5, 'text', {1, 2, x = 3}, nil, {}
local function note(...) for i = 1, math.min(select('#', ...), 4) do
  notes[#notes + 1] = (select(i, ...)) or false end end
local function try(...) note(pcall(...)) end
local function pieces(text, size, f) local at = 1 return function()
  pcall(f) at = at + size return text:sub(at - size, at - 1) end end
";

/// Fills the memory, so that an allocation fails anywhere. Only levels 0 and 1 go on after that.
const FILL: &str = "local fill = {} pcall(function() for i = 1, 1e9 do \
    fill = {fill, string.rep('x', 9000) .. i} end end) \
    pcall(function() for i = 1, $i * 100 do fill = {fill} end end)\n";

/// Picks rules by the bytes of an input; the first rule of each list when no byte is left.
pub(crate) struct Grammar<'a> {
    pub(crate) bytes: std::slice::Iter<'a, u8>,
}

impl Grammar<'_> {
    /// A number below `count`.
    pub(crate) fn pick(&mut self, count: usize) -> usize {
        self.bytes.next().map_or(0, |&byte| usize::from(byte) % count)
    }

    /// A script that uses all bytes that are left.
    pub(crate) fn script(&mut self) -> String {
        let mut text = HEAD.to_owned();
        if self.pick(8) == 7 {
            self.expand(FILL, 0, &mut text);
        }
        while self.bytes.len() > 0 {
            self.expand("try(function(...) $b end)\n", 0, &mut text);
        }
        text + "return notes"
    }

    /// Appends a rule, with a choice for each of its letters.
    pub(crate) fn expand(&mut self, rule: &str, depth: usize, text: &mut String) {
        const DEPTH_MAX: usize = 6;
        let mut rest = rule.chars();
        while let Some(character) = rest.next() {
            match if character == '$' { rest.next() } else { None } {
                None => text.push(character),
                Some(letter) => {
                    let rules = rules(letter);
                    let choice = if depth < DEPTH_MAX { self.pick(rules.len()) } else { 0 };
                    self.expand(rules[choice], depth + 1, text);
                }
            }
        }
    }
}
