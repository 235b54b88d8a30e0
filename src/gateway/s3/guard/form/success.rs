//! Pure: the response to a form whose file is stored. Nothing here fails, because it follows the commit.

use http::header::{CONTENT_TYPE, ETAG, LOCATION};
use http::{HeaderValue, StatusCode};
use s3s::HttpResponse;
use s3s::xml::Serializer;

use super::fields::Fields;
use crate::error::printable;
use crate::key::percent_encoded;

/// The response that a form has asked for.
pub(crate) struct Success {
    bucket: String,
    key: String,
    /// The URL of the object.
    url: String,
    status: StatusCode,
    redirect: Option<String>,
}

impl Success {
    /// As in AWS, a status or a URL that cannot be used counts as absent.
    pub(super) fn new(fields: &Fields, url: String) -> Success {
        let text = |name| fields.get(name).unwrap_or_default().to_owned();
        let is_url = |text: &String| {
            (text.starts_with("https://") || text.starts_with("http://"))
                && !text.contains(char::is_control)
        };
        let redirects = ["success_action_redirect", "redirect"].map(text);
        Success {
            bucket: text("bucket"),
            key: text("key"),
            url,
            status: match fields.get("success_action_status") {
                Some("200") => StatusCode::OK,
                Some("201") => StatusCode::CREATED,
                _ => StatusCode::NO_CONTENT,
            },
            redirect: redirects.into_iter().find(is_url),
        }
    }

    /// Turns a successful response of PutObject into that of the form. It keeps its headers.
    pub(crate) fn apply(&self, response: &mut HttpResponse) {
        let etag = response.headers().get(ETAG).and_then(|it| it.to_str().ok());
        let etag = etag.unwrap_or_default().to_owned();
        let (status, location) = match &self.redirect {
            Some(url) => (StatusCode::SEE_OTHER, self.with_query(url, &etag)),
            None => (self.status, self.url.clone()),
        };
        *response.status_mut() = status;
        if let Ok(location) = HeaderValue::try_from(location) {
            response.headers_mut().insert(LOCATION, location);
        }
        if status == StatusCode::CREATED {
            let xml = HeaderValue::from_static("application/xml");
            response.headers_mut().insert(CONTENT_TYPE, xml);
            *response.body_mut() = self.document(&etag).into();
        }
    }

    fn with_query(&self, url: &str, etag: &str) -> String {
        let (start, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
        let separator = if start.contains('?') { '&' } else { '?' };
        let bucket = &self.bucket;
        let key = percent_encoded(&self.key);
        let etag = percent_encoded(etag);
        format!("{start}{separator}bucket={bucket}&key={key}&etag={etag}{fragment}")
    }

    fn document(&self, etag: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut xml = Serializer::new(&mut bytes);
        let written = xml.decl().and_then(|()| {
            xml.element("PostResponse", |xml| {
                xml.content("Location", &self.url)?;
                xml.content("Bucket", &self.bucket)?;
                xml.content("Key", &printable(&self.key))?;
                xml.content("ETag", etag)
            })
        });
        written.expect("encoding to memory cannot fail");
        bytes
    }
}
