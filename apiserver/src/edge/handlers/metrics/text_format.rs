//! Prometheus' text format, version 0.0.4. The crate `prometheus-client` writes only OpenMetrics.

pub(super) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Converts a page. The samples stay, but the text format has no type `info`, and names a family
/// like its samples. `# UNIT` and `# EOF` are comments in it.
pub(super) fn from_open_metrics(page: &str) -> String {
    let mut text = String::with_capacity(page.len());
    let mut help = "";
    for line in page.split_inclusive('\n') {
        let after = |keyword: &str| line.strip_prefix(keyword)?.trim_end().split_once(' ');
        if let Some((_, own)) = after("# HELP ") {
            help = own;
        } else if let Some((name, kind)) = after("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        } else {
            text += line;
        }
    }
    text
}
