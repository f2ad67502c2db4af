//! A minimal Rust tokenizer and path finder, just enough for the tidy rules.
//!
//! Comments and literals are skipped.

/// An identifier or punctuation mark outside comments and literals.
#[derive(Clone, Copy)]
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    pub(super) line: usize,
}

pub(super) fn is_word(text: &str) -> bool {
    text.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

pub(super) fn tokens(text: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut line = 1;
    while let Some(first) = rest.chars().next() {
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let (length, is_token) = match literal_length(rest) {
            Some(length) => (length, false),
            None if word > 0 => (word, true),
            None if rest.starts_with("::") => (2, true),
            None => (first.len_utf8(), !first.is_whitespace()),
        };
        let (token, tail) = rest.split_at(length);
        if is_token {
            tokens.push(Token { text: token, line });
        }
        line += token.matches('\n').count();
        rest = tail;
    }
    tokens
}

/// Returns the length of the comment, string, character or lifetime mark at the start of `rest`.
fn literal_length(rest: &str) -> Option<usize> {
    let until = |start: usize, end: &str| {
        rest[start..].find(end).map_or(rest.len(), |at| start + at + end.len())
    };
    if rest.starts_with("//") {
        return Some(until(2, "\n"));
    }
    if rest.starts_with("/*") {
        return Some(until(2, "*/"));
    }
    let quoted = rest.trim_start_matches(['b', 'c']);
    let prefix = rest.len() - quoted.len();
    if let Some(raw) = quoted.strip_prefix('r') {
        let hashes = raw.len() - raw.trim_start_matches('#').len();
        if raw[hashes..].starts_with('"') {
            let end = format!("\"{}", &raw[..hashes]);
            return Some(until(prefix + 1 + hashes + 1, &end));
        }
    }
    match quoted.chars().next()? {
        '"' => Some(prefix + escaped_length(quoted, '"')),
        '\'' if quoted[1..].starts_with('\\') => Some(prefix + escaped_length(quoted, '\'')),
        '\'' => {
            let inner = quoted[1..].chars().next().map_or(0, char::len_utf8);
            let closed = quoted[1 + inner..].starts_with('\'');
            Some(prefix + if closed { inner + 2 } else { 1 })
        }
        _ => None,
    }
}

fn escaped_length(quoted: &str, end: char) -> usize {
    let mut chars = quoted.char_indices().skip(1);
    while let Some((at, c)) = chars.next() {
        if c == '\\' {
            chars.next();
        } else if c == end {
            return at + 1;
        }
    }
    quoted.len()
}

/// A path as written, with `use` groups expanded.
pub(super) struct PathUse<'a> {
    pub(super) line: usize,
    pub(super) parts: Vec<&'a str>,
    /// The number of enclosing inline modules.
    pub(super) inline_depth: usize,
}

pub(super) fn paths<'a>(tokens: &[Token<'a>]) -> Vec<PathUse<'a>> {
    let mut uses = Vec::new();
    let mut braces: Vec<bool> = Vec::new();
    let mut index = 0;
    while let Some(token) = tokens.get(index) {
        let before = |back: usize| index.checked_sub(back).map_or("", |at| tokens[at].text);
        match token.text {
            "{" => braces.push(before(2) == "mod"),
            "}" => {
                braces.pop();
            }
            _ => {}
        }
        let next_is_path = tokens.get(index + 1).is_some_and(|next| next.text == "::");
        let after_path = before(1) == "::" && is_word(before(2)) && before(2) != "use";
        let is_head = !after_path && before(1) != "." && (next_is_path || before(1) == "use");
        if is_word(token.text) && is_head || token.text == "{" && before(1) == "use" {
            let inline_depth = braces.iter().filter(|is_mod| **is_mod).count();
            index = read_path(tokens, index, &[], &mut |line, parts| {
                uses.push(PathUse { line, parts, inline_depth });
            });
        } else {
            index += 1;
        }
    }
    uses
}

/// Parses the path or group at `index`, reports each full path, and returns the next index.
fn read_path<'a>(
    tokens: &[Token<'a>],
    mut index: usize,
    prefix: &[&'a str],
    report: &mut dyn FnMut(usize, Vec<&'a str>),
) -> usize {
    let mut parts = prefix.to_vec();
    while let Some(token) = tokens.get(index) {
        if token.text == "{" {
            index += 1;
            while let Some(inner) = tokens.get(index) {
                match inner.text {
                    "}" => return index + 1,
                    text if is_word(text) || text == "{" || text == "*" => {
                        index = read_path(tokens, index, &parts, report);
                    }
                    _ => index += 1,
                }
            }
            return index;
        }
        if !is_word(token.text) && token.text != "*" {
            break;
        }
        parts.push(token.text);
        index += 1;
        let continues = tokens.get(index).is_some_and(|next| next.text == "::")
            && tokens.get(index + 1).is_some_and(|next| next.text != "<");
        if !continues {
            report(token.line, parts);
            if tokens.get(index).is_some_and(|next| next.text == "as") {
                index += 2;
            }
            return index;
        }
        index += 1;
    }
    index.max(1)
}
