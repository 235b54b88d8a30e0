//! Pure: CORS rules, which say what web pages of other origins may send and read. They come from a
//! bucket's document or from the setting `cors_origins`. A rule grants no access by itself, because a
//! browser never adds an access key on its own.

use dfs_client::{Error, Result};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde::{Deserialize, Serialize};

/// The most rules of a bucket, and the most bytes of a rule's id, as in AWS.
const RULES_MAX: usize = 100;
const ID_BYTES_MAX: usize = 255;
/// The most headers that a preflight may ask for. Each is compared with every pattern.
const ASKED_HEADERS_MAX: usize = 100;
/// The methods that a bucket's rule may name.
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];
/// How long a browser may cache a preflight that `cors_origins` allows.
const SETTING_MAX_AGE_SECONDS: i32 = 600;

/// A list of rules. The first that matches a request applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cors {
    /// Empty: nothing is allowed.
    #[serde(rename = "CORSRules")]
    pub rules: Vec<Rule>,
    /// The rules come from `cors_origins`, which does not allow cookies.
    #[serde(skip)]
    is_setting: bool,
}

/// One rule. In an origin or an allowed header, one `*` stands for any text, and case is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Rule {
    /// A label without effect.
    #[serde(rename = "ID", skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The pages that the rule is for, such as `https://*.example.com`.
    pub allowed_origins: Vec<String>,
    /// The methods that they may use.
    pub allowed_methods: Vec<String>,
    /// The headers that they may send, besides those that browsers always allow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_headers: Vec<String>,
    /// The headers that they may read, besides those that browsers always allow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expose_headers: Vec<String>,
    /// How long a browser may cache a preflight; `None`: the browser decides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<i32>,
}

/// What the rules make of a request.
pub struct Decision {
    /// The request only asks whether another may follow, and must not reach an operation.
    pub is_preflight: bool,
    /// Empty: no rule matches.
    headers: HeaderMap,
}

impl Cors {
    /// Parses the JSON that `aws s3api put-bucket-cors` takes.
    ///
    /// # Errors
    /// `usage` for an unknown element, and as for [`Cors::new`].
    pub fn parse(json: &str) -> Result<Cors> {
        Cors::new(serde_json::from_str::<Cors>(json).map_err(invalid)?.rules)
    }

    /// Validates the rules of a bucket.
    ///
    /// # Errors
    /// `usage`, naming the rule and the value.
    pub fn new(rules: Vec<Rule>) -> Result<Cors> {
        if !(1..=RULES_MAX).contains(&rules.len()) {
            return Err(invalid(format_args!("a bucket has 1 to {RULES_MAX} rules")));
        }
        for (number, rule) in (1..).zip(&rules) {
            if let Some(why) = rule.problem() {
                return Err(invalid(format_args!("rule {number}: {why}")));
            }
        }
        let is_setting = false;
        Ok(Cors { rules, is_setting })
    }

    /// Returns the rule of the setting `cors_origins`: these origins may send and read anything.
    pub fn of_origins(origins: &[String]) -> Cors {
        let any = || vec!["*".to_owned()];
        let rule = (!origins.is_empty()).then(|| Rule {
            id: None,
            allowed_origins: origins.to_vec(),
            allowed_methods: any(),
            allowed_headers: any(),
            expose_headers: any(),
            max_age_seconds: Some(SETTING_MAX_AGE_SECONDS),
        });
        Cors {
            rules: Vec::from_iter(rule),
            is_setting: true,
        }
    }

    /// Returns the text that [`Cors::parse`] reads.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("rules have only texts and numbers")
    }

    /// Applies the rules to a request.
    pub fn decide(&self, method: &Method, request: &HeaderMap) -> Decision {
        Decision {
            is_preflight: method == Method::OPTIONS
                && request.contains_key(ORIGIN)
                && request.contains_key(ACCESS_CONTROL_REQUEST_METHOD),
            headers: self.headers_for(method, request).unwrap_or_default(),
        }
    }

    fn headers_for(&self, method: &Method, request: &HeaderMap) -> Option<HeaderMap> {
        let origin = request.get(ORIGIN)?.to_str().ok()?;
        let method = match request.get(ACCESS_CONTROL_REQUEST_METHOD) {
            Some(asked) => asked.to_str().ok()?,
            None => method.as_str(),
        };
        let mut asked = Vec::new();
        for list in request.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
            let names = list.to_str().ok()?.split(',').map(str::trim);
            asked.extend(names.filter(|name| !name.is_empty()));
        }
        if asked.len() > ASKED_HEADERS_MAX {
            return None;
        }
        let rule = self.rules.iter().find(|rule| {
            matches(&rule.allowed_origins, origin)
                && matches(&rule.allowed_methods, method)
                && asked.iter().all(|it| matches(&rule.allowed_headers, it))
        })?;
        let is_open = rule.allowed_origins.iter().any(|it| it == "*");
        let credentials = if is_open || self.is_setting {
            ""
        } else {
            "true"
        };
        let max_age = rule.max_age_seconds.map(|seconds| seconds.to_string());
        let mut headers = HeaderMap::new();
        for (name, text) in [
            (
                ACCESS_CONTROL_ALLOW_ORIGIN,
                if is_open { "*" } else { origin },
            ),
            (ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials),
            (ACCESS_CONTROL_ALLOW_METHODS, method),
            (ACCESS_CONTROL_ALLOW_HEADERS, &asked.join(", ")),
            (
                ACCESS_CONTROL_EXPOSE_HEADERS,
                &rule.expose_headers.join(", "),
            ),
            (ACCESS_CONTROL_MAX_AGE, &max_age.unwrap_or_default()),
        ] {
            if !text.is_empty() {
                headers.insert(name, HeaderValue::from_str(text).ok()?);
            }
        }
        Some(headers)
    }
}

impl Rule {
    fn problem(&self) -> Option<String> {
        let is_bad_id = |id: &String| id.len() > ID_BYTES_MAX || id.contains(char::is_control);
        let is_bad_pattern = |text: &&String| {
            text.is_empty()
                || text.matches('*').count() > 1
                || text.contains(|c: char| !c.is_ascii_graphic())
        };
        let mut methods = self.allowed_methods.iter();
        let mut patterns = self.allowed_origins.iter().chain(&self.allowed_headers);
        let mut headers = self.allowed_headers.iter().chain(&self.expose_headers);
        if self.allowed_origins.is_empty() || self.allowed_methods.is_empty() {
            Some("it needs an origin and a method".into())
        } else if let Some(text) = methods.find(|it| !METHODS.contains(&it.as_str())) {
            Some(format!("{text:?} is not one of {}", METHODS.join(", ")))
        } else if let Some(text) = patterns.find(is_bad_pattern) {
            Some(format!("{text:?} is not one ASCII word with at most one *"))
        } else if let Some(text) = headers.find(|it| HeaderName::try_from(*it).is_err()) {
            Some(format!("{text:?} is not the name of a header"))
        } else if self.id.as_ref().is_some_and(is_bad_id) {
            Some(format!("ID is not a line of at most {ID_BYTES_MAX} bytes"))
        } else if self.max_age_seconds.is_some_and(i32::is_negative) {
            Some("MaxAgeSeconds is negative".into())
        } else {
            None
        }
    }
}

impl Decision {
    /// Returns whether a rule matches.
    pub fn is_allowed(&self) -> bool {
        !self.headers.is_empty()
    }

    /// Adds the headers of CORS to a response, also to that of an error. Every response gets `Vary`,
    /// or a cache would give a page what it has stored for a request without an origin.
    pub fn add_to(self, response: &mut HeaderMap) {
        let vary = "origin, access-control-request-method, access-control-request-headers";
        response.append(VARY, HeaderValue::from_static(vary));
        response.extend(self.headers);
    }
}

fn matches(patterns: &[String], text: &str) -> bool {
    patterns.iter().any(|pattern| {
        let Some((start, end)) = pattern.split_once('*') else {
            return pattern.eq_ignore_ascii_case(text);
        };
        let text = text.as_bytes();
        text.len() >= start.len() + end.len()
            && text[..start.len()].eq_ignore_ascii_case(start.as_bytes())
            && text[text.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
    })
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::usage(format!("the CORS rules are not valid ({why})")).hint("nothing was changed")
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = concat!(
        r#"{"CORSRules":[{"ID":"app","AllowedOrigins":["https://*.a.test"],"#,
        r#""AllowedMethods":["PUT"],"AllowedHeaders":["X-Amz-*"],"ExposeHeaders":["ETag"],"#,
        r#""MaxAgeSeconds":5},{"AllowedOrigins":["*"],"AllowedMethods":["GET"]}]}"#
    );

    #[test]
    fn one_rule_must_allow_the_origin_the_method_and_every_header() {
        let allows = |origin, method, asked| {
            let headers = [(ORIGIN, origin), (ACCESS_CONTROL_REQUEST_HEADERS, asked)];
            let headers = headers.map(|(name, text)| (name, HeaderValue::from_static(text)));
            let cors = Cors::parse(STORED).unwrap();
            cors.decide(&method, &HeaderMap::from_iter(headers))
                .is_allowed()
        };
        assert!(allows("https://b.a.test", Method::PUT, "x-amz-a, x-amz-b"));
        assert!(allows("https://c.test", Method::GET, ""));
        assert!(!allows("https://b.a.test", Method::PUT, "x-amz-a, range"));
        assert!(!allows("https://b.a.test", Method::GET, "x-amz-a"));
        assert!(!allows("https://b.a.test.c.test", Method::PUT, ""));
        assert!(!allows("https://a.test", Method::PUT, ""));
    }

    #[test]
    fn a_document_has_stable_text_and_is_rejected_whole() {
        assert_eq!(Cors::parse(STORED).unwrap().to_json(), STORED);
        for (good, bad) in [
            ("PUT", "PATCH"),
            ("*.a", "*.*"),
            ("ETag", "E Tag"),
            (":5", ":-5"),
            ("ExposeHeaders", "Other"),
            (r#"["*"]"#, "[]"),
        ] {
            assert!(Cors::parse(&STORED.replace(good, bad)).is_err(), "{bad}");
        }
    }
}
