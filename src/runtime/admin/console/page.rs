//! The page: `page.html`, with `page.css` and `page.js` inside it. `cargo xtask console` tests it in a browser.

use std::sync::LazyLock;

use data_encoding::BASE64;
use sha2::{Digest as _, Sha256};

use crate::runtime::admin::http::Response;

const HTML: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// Maximum size of the page.
const PAGE_BYTES_MAX: usize = 60_000;
const _: () = assert!(HTML.len() + STYLE.len() + SCRIPT.len() <= PAGE_BYTES_MAX, "the page is too large");

pub(super) fn response() -> Response {
    let page = HTML.replacen("<style></style>", &format!("<style>{STYLE}</style>"), 1);
    let page = page.replacen("></script>", &format!(">{SCRIPT}</script>"), 1);
    Response { kind: "text/html; charset=utf-8", ..Response::text(200, page) }
}

/// Header lines that let a browser run only the page's own script and style. The script can talk only to this node, and
/// cannot turn text into HTML. Other sites can embed neither the page nor its data.
pub(super) fn security_headers() -> &'static str {
    static HEADERS: LazyLock<String> = LazyLock::new(|| {
        let [script, style] = [SCRIPT, STYLE].map(|text| BASE64.encode(&Sha256::digest(text)));
        format!(
            "Content-Security-Policy: default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; \
             connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
             require-trusted-types-for 'script'; trusted-types 'none'\r\n\
             Cross-Origin-Resource-Policy: same-origin\r\nX-Content-Type-Options: nosniff\r\n"
        )
    });
    &HEADERS
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::console::page::*;

    #[test]
    fn the_policy_has_the_hashes_of_the_script_and_the_style_in_the_page() {
        let page = response().body;
        for tag in ["script", "style"] {
            let (_, element) = page.split_once(&format!("<{tag}")).expect("it begins");
            let (element, rest) = element.split_once(&format!("</{tag}")).expect("it ends");
            let (_, content) = element.split_once('>').expect("its start tag ends");
            assert!(content.len() > 1_000 && !rest.contains(&format!("<{tag}")), "{tag}");
            let source = format!("{tag}-src 'sha256-{}';", BASE64.encode(&Sha256::digest(content)));
            assert!(security_headers().contains(&source), "{source}");
        }
    }
}
