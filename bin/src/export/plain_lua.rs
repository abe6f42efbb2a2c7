//! Decides whether Redis and Valkey can load a library that Luau has compiled. Pure.
//!
//! A server refuses a whole RDB file for one library that fails to load. Luau's grammar is wider than that of Lua 5.1,
//! so this file follows the narrower one (section 8 of the Lua 5.1 manual). It builds nothing, and leaves out the
//! checks that Luau has made as well. Of what only shows when the body runs, it knows the usual cases.

/// Limits of the compiler of Lua 5.1. The calls that lead to it take a few of its 200 levels.
const MOST_NESTED: usize = 196;
const MOST_UPVALUES: usize = 60;

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil", "not", "or",
    "repeat", "return", "then", "true", "until", "while",
];
const BINARY: [&str; 15] = ["+", "-", "*", "/", "%", "^", "..", "<", "<=", ">", ">=", "==", "~=", "and", "or"];
/// What stands for all tokens of a kind. No token has such a text.
const NAME: &str = "<name>";
const NUMBER: &str = "<number>";
const STRING: &str = "<string>";
const END: &str = "<end>";

/// The servers that load a library.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LoadedBy {
    All,
    /// It registers its functions through `server`, which Redis lacks.
    Valkey,
    /// This line is not Lua 5.1.
    None(usize),
}

pub(super) fn loaded_by(code: &[u8]) -> LoadedBy {
    let code = String::from_utf8_lossy(code);
    let body = &code[code.find('\n').unwrap_or(code.len())..];
    let mut reader = LuaReader { rest: body, upvalues: vec![Vec::new()], ..LuaReader::default() };
    match reader.advance().and_then(|()| reader.block()).and_then(|()| reader.expect(END)) {
        Some(()) if reader.needs_server => LoadedBy::Valkey,
        Some(()) => LoadedBy::All,
        None => LoadedBy::None(1 + code[..code.len() - reader.rest.len()].matches('\n').count()),
    }
}

/// Each method reads what it is named after, and returns `None` if that is not there.
#[derive(Default)]
struct LuaReader<'a> {
    /// The kind and the text of the next token, and what follows it.
    kind: &'a str,
    text: &'a str,
    rest: &'a str,
    last_kind: &'a str,
    nested: usize,
    /// The variables in scope, each with the depth of its function.
    locals: Vec<(&'a str, usize)>,
    /// For each function that is open, the places in `locals` of the outer variables that it uses.
    upvalues: Vec<Vec<usize>>,
    needs_server: bool,
}

/// The length of the `[==[ … ]==]` at the beginning of a text, if there is one.
fn long_brackets(text: &str) -> Option<usize> {
    let level = text.strip_prefix('[')?.bytes().take_while(|byte| *byte == b'=').count();
    let inner = text[1 + level..].strip_prefix('[')?;
    Some(inner.find(&format!("]{}]", "=".repeat(level)))? + 2 * (level + 2))
}

/// The kind and the length of the first token.
fn token(text: &str) -> Option<(&str, usize)> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let bytes = text.as_bytes();
    Some(match bytes {
        [] => (END, 0),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let mut len = bytes.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
            len += if let [b'e' | b'E', b'+' | b'-', ..] = bytes[len..] { 2 } else { 0 };
            len += bytes[len..].iter().take_while(|byte| is_word(byte)).count();
            let is_hexadecimal = matches!(&bytes[..len], [b'0', b'x' | b'X', digits @ ..] if !digits.contains(&b'_'));
            (is_hexadecimal || text[..len].parse::<f64>().is_ok()).then_some((NUMBER, len))?
        }
        [first, ..] if is_word(first) => {
            let word = &text[..bytes.iter().take_while(|byte| is_word(byte)).count()];
            (if KEYWORDS.contains(&word) { word } else { NAME }, word.len())
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while bytes.get(at)? != quote {
                at += match bytes[at..] {
                    [b'\n', ..] => return None,
                    [b'\\', b'\r', b'\n', ..] => 3,
                    [b'\\', ..] => 2,
                    _ => 1,
                };
            }
            (STRING, at + 1)
        }
        [b'[', b'[' | b'=', ..] => {
            let string = &text[..long_brackets(text)?];
            (!string.starts_with("[[") || !string[2..].contains("[[")).then_some((STRING, string.len()))?
        }
        [b'.', b'.', b'.', ..] => ("...", 3),
        [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => (&text[..2], 2),
        _ => (text.get(..1)?, 1),
    })
}

impl<'a> LuaReader<'a> {
    fn advance(&mut self) -> Option<()> {
        loop {
            self.rest = self.rest.trim_start();
            let Some(comment) = self.rest.strip_prefix("--") else { break };
            let len = long_brackets(comment);
            // Lua 5.1 refuses `[[` within `[[ … ]]`.
            if len.is_some_and(|len| comment.starts_with("[[") && comment[2..len].contains("[[")) {
                return None;
            }
            self.rest = &comment[len.or_else(|| comment.find(['\n', '\r'])).unwrap_or(comment.len())..];
        }
        let (kind, len) = token(self.rest)?;
        self.last_kind = self.kind;
        (self.kind, (self.text, self.rest)) = (kind, self.rest.split_at(len));
        Some(())
    }

    /// Reads a token of this kind, if it is next. Returns whether it was.
    fn accept(&mut self, kind: &str) -> Option<bool> {
        if self.kind == kind { self.advance().map(|()| true) } else { Some(false) }
    }

    fn expect(&mut self, kind: &str) -> Option<()> {
        self.accept(kind)?.then_some(())
    }

    fn name(&mut self) -> Option<&'a str> {
        let name = self.text;
        self.expect(NAME).map(|()| name)
    }

    /// One or more, with commas between them.
    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut all = vec![read(self)?];
        while self.accept(",")? {
            all.push(read(self)?);
        }
        Some(all)
    }

    /// Reads something that may contain itself. Its variables end with it.
    fn nested(&mut self, read: impl FnOnce(&mut Self) -> Option<()>) -> Option<()> {
        let known = self.locals.len();
        self.nested += 1;
        (self.nested < MOST_NESTED).then(|| read(self))??;
        self.nested -= 1;
        self.locals.truncate(known);
        Some(())
    }

    fn declare(&mut self, names: impl IntoIterator<Item = &'a str>) {
        self.locals.extend(names.into_iter().map(|name| (name, self.upvalues.len())));
    }

    fn variable(&mut self) -> Option<()> {
        let name = self.name()?;
        let Some(place) = self.locals.iter().rposition(|(local, _)| *local == name) else {
            let registers = self.kind == "." && self.rest.trim_start().starts_with("register_function");
            self.needs_server |= name == "server" && (self.upvalues.len() == 1 || registers);
            // While a server loads a library, it has no `_G`.
            return (name != "_G" || self.upvalues.len() > 1).then_some(());
        };
        for used in self.upvalues[self.locals[place].1..].iter_mut().filter(|used| !used.contains(&place)) {
            (used.len() < MOST_UPVALUES).then(|| used.push(place))?;
        }
        Some(())
    }

    fn block(&mut self) -> Option<()> {
        self.nested(Self::statements)
    }

    fn is_block_over(&self) -> bool {
        [END, "end", "else", "elseif", "until"].contains(&self.kind)
    }

    fn statements(&mut self) -> Option<()> {
        while !self.is_block_over() {
            let is_last = ["return", "break"].contains(&self.kind);
            self.statement()?;
            self.accept(";")?;
            if is_last {
                break;
            }
        }
        Some(())
    }

    fn statement(&mut self) -> Option<()> {
        if [NAME, "("].contains(&self.kind) {
            if self.list(Self::suffixed)? == [true] {
                return Some(());
            }
            self.expect("=")?;
            return self.expressions();
        }
        let keyword = self.kind;
        KEYWORDS.contains(&keyword).then(|| self.advance())??;
        match keyword {
            "break" => Some(()),
            "return" if self.is_block_over() || self.kind == ";" => Some(()),
            "return" => self.expressions(),
            "do" => self.block().and_then(|()| self.expect("end")),
            "while" => self.expression().and_then(|()| self.loop_body(Vec::new())),
            "repeat" => {
                self.nested(|it| it.statements().and_then(|()| it.expect("until")).and_then(|()| it.expression()))
            }
            "if" => loop {
                self.expression().and_then(|()| self.expect("then")).and_then(|()| self.block())?;
                if !self.accept("elseif")? {
                    if self.accept("else")? {
                        self.block()?;
                    }
                    break self.expect("end");
                }
            },
            "for" => {
                let names = self.list(Self::name)?;
                (self.accept("=")? || self.accept("in")?).then_some(())?;
                let (first, is_lone) = (self.kind, self.list(Self::expression)?.len() == 1);
                // Luau also goes through a bare table. In the library's body that fails the load.
                let is_table = is_lone && (first == "{" || [NAME, "]"].contains(&self.last_kind));
                (!is_table || self.upvalues.len() > 1).then_some(())?;
                self.loop_body(names)
            }
            "function" => {
                self.variable()?;
                while self.accept(".")? {
                    self.name()?;
                }
                let is_method = self.accept(":")? && self.name().is_some();
                self.function(is_method)
            }
            "local" if self.accept("function")? => {
                let name = self.name()?;
                self.declare([name]);
                self.function(false)
            }
            "local" => {
                let names = self.list(Self::name)?;
                if self.accept("=")? {
                    self.expressions()?;
                }
                self.declare(names);
                Some(())
            }
            _ => None,
        }
    }

    fn loop_body(&mut self, names: Vec<&'a str>) -> Option<()> {
        self.expect("do")?;
        self.nested(|it| {
            it.declare(names);
            it.statements()
        })?;
        self.expect("end")
    }

    fn function(&mut self, is_method: bool) -> Option<()> {
        self.upvalues.push(Vec::new());
        self.nested(|it| {
            it.expect("(")?;
            it.declare(is_method.then_some("self"));
            if it.kind != ")" {
                let names = it.list(|it| if it.accept("...")? { Some("...") } else { it.name() })?;
                it.declare(names);
            }
            it.expect(")").and_then(|()| it.statements())
        })?;
        self.upvalues.pop();
        self.expect("end")
    }

    fn expressions(&mut self) -> Option<()> {
        self.list(Self::expression).map(drop)
    }

    /// Precedence does not decide whether an expression is valid. But each `..` of a row takes a level.
    fn expression(&mut self) -> Option<()> {
        self.nested(|it| {
            let level = it.nested;
            loop {
                while it.accept("not")? || it.accept("-")? || it.accept("#")? {}
                match it.kind {
                    NUMBER | STRING | "nil" | "true" | "false" | "..." => it.advance(),
                    "function" => it.advance().and_then(|()| it.function(false)),
                    "{" => it.table(),
                    _ => it.suffixed().map(drop),
                }?;
                match it.kind {
                    ".." => it.nested += 1,
                    "+" | "-" | "*" | "/" | "%" | "^" => {}
                    _ => it.nested = level,
                }
                if !BINARY.contains(&it.kind) {
                    return Some(());
                }
                (it.nested < MOST_NESTED).then(|| it.advance())??;
            }
        })
    }

    /// A variable or an expression in parentheses, with its indices and calls. Returns whether it ends with a call.
    fn suffixed(&mut self) -> Option<bool> {
        if self.kind == "(" { self.enclosed(")") } else { self.variable() }?;
        let mut is_call = false;
        loop {
            is_call = match self.kind {
                "." => self.advance().and_then(|()| self.name()).map(|_| false),
                "[" => self.enclosed("]").map(|()| false),
                ":" => self.advance().and_then(|()| self.name()).and_then(|_| self.arguments()).map(|()| true),
                "(" | "{" | STRING => self.arguments().map(|()| true),
                _ => return Some(is_call),
            }?;
        }
    }

    fn enclosed(&mut self, end: &str) -> Option<()> {
        self.advance().and_then(|()| self.expression()).and_then(|()| self.expect(end))
    }

    fn arguments(&mut self) -> Option<()> {
        match self.kind {
            STRING => self.advance(),
            "{" => self.table(),
            _ => {
                self.expect("(")?;
                if self.kind != ")" {
                    self.expressions()?;
                }
                self.expect(")")
            }
        }
    }

    fn table(&mut self) -> Option<()> {
        self.expect("{")?;
        while self.kind != "}" {
            if self.kind == "[" {
                self.enclosed("]").and_then(|()| self.expect("="))?;
            } else if self.kind == NAME && self.kind_after_next()? == "=" {
                self.advance().and_then(|()| self.advance())?;
            }
            self.expression()?;
            if !self.accept(",")? && !self.accept(";")? {
                break;
            }
        }
        self.expect("}")
    }

    fn kind_after_next(&self) -> Option<&'a str> {
        let mut ahead = LuaReader { rest: self.rest, ..LuaReader::default() };
        ahead.advance().map(|()| ahead.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(body: &str) -> LoadedBy {
        loaded_by(format!("#!lua name=a\n{body}").as_bytes())
    }

    #[test]
    fn all_of_lua_5_1_is_loaded() {
        for body in [
            "local a, b = 0xFf, -1.5e+3 ^ .5 % 3.; local continue, type = #'x' .. \"\\\"+=\\\r\n\", not nil",
            "--[==[ a += ]] 1 ]==] -- é `x`\nlocal s = [=[ [[ ]] ]=] return",
            "for i = 1, 2, 3 do break end for k, v in f(t) do while k ~= v do end end repeat local x until x >= 1",
            "if a then elseif b or c then return; else do return 1, ... end end",
            "function t.a.b:c(x, ...) return self end local function f() (f)() f'' f{} t[1].x:y(1, 2).z, t.a = 1 end",
            "local t = { 1, a == b, [1] = {}; server --[[ a key ]] = function() end, }",
            "local function f(next) for k in next do _G.a = k end end for k in f(1) do end for k in f, 1 do end",
            "local server = redis server.register_function('f', f)",
            "redis.register_function('f', function() return server.call('PING') end)",
        ] {
            assert_eq!(verdict(body), LoadedBy::All, "{body}");
        }
    }

    #[test]
    fn what_only_luau_has_is_found_with_its_line() {
        let names = Vec::from_iter((0..=MOST_UPVALUES).map(|n| format!("v{n}"))).join(",");
        for line in [
            "a += 1",
            "a ..= 'x'",
            "a = 7 // 2",
            "for i = 1, 2 do continue end",
            "local a: number = 1",
            "local function f(a): number end",
            "local function f<T>(a) end",
            "type A = number",
            "a = b :: any",
            "a = if b then 1 else 2",
            "a = `{b}`",
            "a = 1_000",
            "a = 0b11",
            "a = 0xF_F",
            "a = [[ [[ ]]",
            "a = 'b\\z\n'",
            "@native function f() end",
            "_G.redis.log(1, 'x')",
            "for _, name in { 'a' } do end",
            "for _, name in names.all do end",
            &format!("a = {}'a' b = 1", "'a' .. ".repeat(MOST_NESTED)),
            &format!("local {names} local function f() return function() return {names} end end"),
            &format!("a = {}1{}", "(".repeat(MOST_NESTED), ")".repeat(MOST_NESTED)),
        ] {
            assert_eq!(verdict(&format!("local fine\n{line}\nlocal too")), LoadedBy::None(3), "{line}");
        }
    }

    #[test]
    fn only_valkey_has_the_name_server_while_it_loads() {
        for body in ["local api = server", "local function add(f) server.register_function('f', f) end"] {
            assert_eq!(verdict(body), LoadedBy::Valkey, "{body}");
        }
    }
}
