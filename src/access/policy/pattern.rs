//! Pure: text with the wildcards `*` and `?`, and with variables such as `${aws:username}`.

use super::json::Parsed;
use super::request::NamedUser;
use std::borrow::Cow;

/// The steps of one evaluation, which take about a millisecond. A match can take the product of both
/// lengths, and users choose both.
const STEPS_MAX: usize = 200_000;
/// Comparing this many bytes counts as one step.
const BYTES_PER_STEP: usize = 32;

pub(super) struct Pattern(Vec<Token>);

enum Token {
    Text(String),
    UserName,
    UserId,
    /// `?`
    OneChar,
    /// `*`
    AnyText,
}

impl Pattern {
    /// Without `has_wildcards`, `*` and `?` stand for themselves.
    pub(super) fn parse(text: &str, has_wildcards: bool) -> Parsed<Pattern> {
        let mut tokens = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            rest = &rest[first.len_utf8()..];
            match (first, tokens.last_mut()) {
                ('*', _) if has_wildcards => tokens.push(Token::AnyText),
                ('?', _) if has_wildcards => tokens.push(Token::OneChar),
                ('$', _) if rest.starts_with('{') => {
                    let split = rest[1..].split_once('}');
                    let (name, after) = split.ok_or_else(|| format!("{text:?} lacks a `}}`"))?;
                    tokens.push(variable(name)?);
                    rest = after;
                }
                (_, Some(Token::Text(last))) => last.push(first),
                _ => tokens.push(Token::Text(first.into())),
            }
        }
        Ok(Pattern(tokens))
    }

    /// Returns whether only one text matches, for every user.
    pub(super) fn is_fixed(&self) -> bool {
        self.0.iter().all(|token| matches!(token, Token::Text(_)))
    }

    fn has_variables(&self) -> bool {
        self.0
            .iter()
            .any(|token| matches!(token, Token::UserName | Token::UserId))
    }

    fn slashes(&self) -> usize {
        let count = |token: &Token| match token {
            Token::Text(text) => text.matches('/').count(),
            _ => 0,
        };
        self.0.iter().map(count).sum()
    }

    /// Returns how many components of a text decide whether it matches, if the only wildcard is a final
    /// `*`. The value of a variable has no `/`.
    fn deciding_components(&self) -> Option<usize> {
        for (at, token) in self.0.iter().enumerate() {
            match token {
                Token::Text(_) | Token::UserName | Token::UserId => {}
                Token::AnyText if at + 1 == self.0.len() => {}
                Token::AnyText | Token::OneChar => return None,
            }
        }
        let slashes = self.slashes();
        match &self.0[..] {
            [.., Token::Text(last), Token::AnyText] if last.ends_with('/') => Some(slashes),
            _ => Some(slashes + 1),
        }
    }
}

fn variable(name: &str) -> Parsed<Token> {
    match name.to_ascii_lowercase().as_str() {
        "aws:username" => Ok(Token::UserName),
        "aws:userid" => Ok(Token::UserId),
        "*" | "?" | "$" => Ok(Token::Text(name.to_owned())),
        _ => Err(format!("the variable {name:?} is not supported")),
    }
}

/// Matches patterns for one user. Once [`Matcher::is_exhausted`], its answers mean nothing.
pub(super) struct Matcher<'a> {
    user: Option<NamedUser<'a>>,
    steps: usize,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(user: Option<NamedUser<'a>>) -> Matcher<'a> {
        Matcher { user, steps: 0 }
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps.min(STEPS_MAX) as u64
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.steps > STEPS_MAX
    }

    /// Counts work, and returns whether it may be done.
    pub(super) fn charge(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        !self.is_exhausted()
    }

    pub(super) fn matches(&mut self, pattern: &Pattern, text: &str) -> bool {
        let mut tokens = &pattern.0[..];
        let mut rest = text;
        // What follows the last `*`, and the text at which that was last tried.
        let mut retry = None;
        while self.charge(1) {
            let advanced = match tokens {
                [] if rest.is_empty() => return true,
                [] => None,
                [Token::AnyText] => return true,
                [Token::AnyText, Token::Text(end)] => {
                    return self.charge(end.len() / BYTES_PER_STEP) && rest.ends_with(end);
                }
                [Token::AnyText, after @ ..] => {
                    retry = Some((after, rest));
                    Some(rest)
                }
                [Token::OneChar, ..] => skip_char(rest),
                [token, ..] => self.text_of(token).and_then(|it| rest.strip_prefix(&*it)),
            };
            if let Some(advanced) = advanced {
                (tokens, rest) = (&tokens[1..], advanced);
                continue;
            }
            retry = retry.and_then(|(after, tried)| Some((after, skip_char(tried)?)));
            match retry {
                Some(next) => (tokens, rest) = next,
                None => return false,
            }
        }
        false
    }

    /// Returns false only if no text with this prefix matches.
    pub(super) fn matches_some(&mut self, pattern: &Pattern, prefix: &str) -> bool {
        let mut rest = prefix;
        for token in &pattern.0 {
            let advanced = match token {
                _ if !self.charge(1) => return true,
                _ if rest.is_empty() => return true,
                Token::AnyText => return true,
                Token::OneChar => skip_char(rest),
                _ => match self.text_of(token) {
                    Some(text) if text.starts_with(rest) => return true,
                    text => text.and_then(|it| rest.strip_prefix(&*it)),
                },
            };
            match advanced {
                Some(advanced) => rest = advanced,
                None => return false,
            }
        }
        rest.is_empty()
    }

    /// Returns true only if every text with this prefix matches.
    pub(super) fn matches_all(&mut self, pattern: &Pattern, prefix: &str) -> bool {
        matches!(pattern.0.last(), Some(Token::AnyText)) && self.matches(pattern, prefix)
    }

    /// Returns true only if a text matches for every user; with `is_dir`, every text with that prefix.
    /// The matcher must have no user, as for the next two functions.
    pub(super) fn must_match(&mut self, pattern: &Pattern, text: &str, is_dir: bool) -> bool {
        if is_dir {
            self.matches_all(pattern, text)
        } else {
            self.matches(pattern, text)
        }
    }

    /// Returns false only if a text matches for no user; with `is_dir`, no text with that prefix.
    pub(super) fn may_match(&mut self, pattern: &Pattern, text: &str, is_dir: bool) -> bool {
        self.charge(pattern.0.len() + text.len() / BYTES_PER_STEP);
        match pattern.0.first() {
            _ if !pattern.has_variables() && is_dir => self.matches_some(pattern, text),
            _ if !pattern.has_variables() => self.matches(pattern, text),
            _ if !is_dir && text.matches('/').count() < pattern.slashes() => false,
            Some(Token::Text(start)) => {
                text.starts_with(start) || is_dir && start.starts_with(text)
            }
            _ => true,
        }
    }

    /// Returns false only if, for every user, all that matches at `to` would also match at `from`.
    pub(super) fn may_start_matching(
        &mut self,
        patterns: &[Pattern],
        from: &str,
        to: &str,
        is_dir: bool,
    ) -> bool {
        if patterns.iter().any(|it| self.must_match(it, from, is_dir)) {
            return false;
        }
        let common = from.bytes().zip(to.bytes()).take_while(|(a, b)| a == b);
        let common_dirs = common.filter(|(byte, _)| *byte == b'/').count();
        self.charge(from.len() / BYTES_PER_STEP);
        let is_alike = |pattern: &Pattern| match &pattern.0[..] {
            [Token::Text(start), Token::AnyText, Token::Text(end)] => {
                is_dir && from.starts_with(start) && !end.contains('/')
            }
            _ => pattern
                .deciding_components()
                .is_some_and(|count| count <= common_dirs),
        };
        patterns
            .iter()
            .any(|it| self.may_match(it, to, is_dir) && !is_alike(it))
    }

    /// Returns `None` for a wildcard, and for a variable if there is no user.
    fn text_of<'t>(&mut self, token: &'t Token) -> Option<Cow<'t, str>>
    where
        'a: 't,
    {
        let text = match token {
            Token::Text(text) => Cow::from(text),
            Token::UserName => self.user?.name.into(),
            Token::UserId => self.user?.uid.0.to_string().into(),
            Token::OneChar | Token::AnyText => return None,
        };
        self.charge(text.len() / BYTES_PER_STEP).then_some(text)
    }
}

fn skip_char(text: &str) -> Option<&str> {
    text.strip_prefix(|_| true)
}
