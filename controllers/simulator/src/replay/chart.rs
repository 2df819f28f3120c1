//! Renders a report as a chart of utilisation, actual and fair pool shares, and task counts. The
//! output is one SVG without scripts or embedded fonts, and follows the viewer's light or dark
//! theme.

use std::fmt::Write;

use super::report::{ReplayReport, ReportSample};
use super::to_f64;

const WIDTH: f64 = 960.0;

/// Margins and height of the plot within a panel.
const LEFT: f64 = 64.0;
const RIGHT: f64 = 150.0;
const HEIGHT: f64 = 170.0;

/// Vertical distance between panels.
const PANEL_SPACING: f64 = 250.0;

/// Maximum lines per panel. More would be hard to distinguish.
const LINES_MAX: usize = 6;

const STYLE: &str = "svg{color:#1f2328;background:#fff;font:13px system-ui,sans-serif}\
    text{fill:currentColor}.t{font-weight:600;font-size:15px}.g{stroke:currentColor;opacity:.15}\
    polyline{fill:none;stroke-width:2;stroke-linejoin:round}.d{stroke-dasharray:5 4;stroke-width:1.5;opacity:.75}\
    .c0{stroke:#3d8bd4}.c1{stroke:#dd7a2b}.c2{stroke:#2f9e68}.c3{stroke:#b765c9}.c4{stroke:#a78b1f}.c5{stroke:#d9534f}\
    @media(prefers-color-scheme:dark){svg{color:#e6edf3;background:#0d1117}}";

/// One data series in a panel.
struct ChartSeries {
    name: String,
    colour: usize,
    is_dashed: bool,
    values: Vec<f64>,
}

impl ReplayReport {
    /// Renders the report as SVG.
    #[must_use]
    pub fn svg(&self) -> String {
        let parts = |sample: &ReportSample, name: &str| sample.used.get(name).copied();
        let used = self.resources.iter().take(LINES_MAX).enumerate();
        let used = used.map(|(colour, usage)| self.series(&usage.name, colour, parts));
        let mut pools: Vec<_> = self.pools.iter().collect();
        pools.sort_by(|one, other| other.share.total_cmp(&one.share));
        let pools = pools.into_iter().take(LINES_MAX).enumerate();
        let shares = pools.flat_map(|(colour, pool)| {
            let has = self.series(&pool.name, colour, |sample, name| {
                sample.shares.get(name).copied()
            });
            let due = self.series(&pool.name, colour, |sample, name| {
                sample.dues.get(name).copied()
            });
            let due = ChartSeries {
                name: String::new(),
                is_dashed: true,
                ..due
            };
            [has, due]
        });
        let waiting = self.series("waiting", 5, |sample, _| Some(sample.waiting));
        let running = self.series("running", 0, |sample, _| Some(sample.running));
        let panels = [
            ("In use", used.collect::<Vec<ChartSeries>>(), true),
            (
                "Share of each pool; dashed: its fair share",
                shares.collect(),
                true,
            ),
            ("Tasks", vec![running, waiting], false),
        ];
        let height = PANEL_SPACING * 3.0;
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
             aria-label=\"Simulation of a cluster over {}\"><style>{STYLE}</style>\n",
            self.lasted
        );
        let mut top = 46.0;
        for (title, lines, as_percent) in panels {
            self.draw_panel(&mut svg, top, title, &lines, as_percent);
            top += PANEL_SPACING;
        }
        svg.push_str("</svg>\n");
        svg
    }

    fn series(
        &self,
        name: &str,
        colour: usize,
        value: impl Fn(&ReportSample, &str) -> Option<f64>,
    ) -> ChartSeries {
        let values = self.course.iter();
        ChartSeries {
            name: name.to_owned(),
            colour,
            is_dashed: false,
            values: values
                .map(|sample| value(sample, name).unwrap_or(0.0))
                .collect(),
        }
    }

    /// Draws a panel with its grid, lines and legend. With `as_percent`, values are fractions of
    /// the cluster, shown as percentages.
    fn draw_panel(
        &self,
        svg: &mut String,
        top: f64,
        title: &str,
        lines: &[ChartSeries],
        as_percent: bool,
    ) {
        let values = lines.iter().flat_map(|line| &line.values).copied();
        let highest = values.fold(1.0, f64::max);
        let (width, bottom) = (WIDTH - LEFT - RIGHT, top + HEIGHT);
        draw_text(svg, LEFT, top - 14.0, "t", title);
        for quarter in [0.0, 0.25, 0.5, 0.75, 1.0] {
            let (y, right) = (bottom - HEIGHT * quarter, LEFT + width);
            push(
                svg,
                format_args!(
                    "<line class=\"g\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{y}\" y2=\"{y}\"/>"
                ),
            );
            let value = highest * quarter;
            let label = if as_percent {
                format!("{:.0} %", value * 100.0)
            } else {
                format!("{value:.0}")
            };
            draw_text(svg, 8.0, y + 4.0, "", &label);
        }
        draw_text(svg, LEFT, bottom + 18.0, "", "0");
        draw_text(
            svg,
            LEFT + width - 24.0,
            bottom + 18.0,
            "",
            &self.lasted.to_string(),
        );
        let mut legend = top + 10.0;
        for line in lines {
            let count = u64::try_from(line.values.len()).unwrap_or(0);
            let step = width / to_f64(count.saturating_sub(1).max(1));
            let mut points = String::new();
            let mut x = LEFT;
            for value in &line.values {
                let y = bottom - HEIGHT * value / highest;
                push(&mut points, format_args!("{x:.1},{y:.1} "));
                x += step;
            }
            let (colour, dashed) = (line.colour, if line.is_dashed { " d" } else { "" });
            push(
                svg,
                format_args!(
                    "<polyline class=\"c{colour}{dashed}\" points=\"{}\"/>\n",
                    points.trim_end()
                ),
            );
            if !line.name.is_empty() {
                let (from, to) = (WIDTH - RIGHT + 14.0, WIDTH - RIGHT + 34.0);
                push(
                    svg,
                    format_args!(
                        "<polyline class=\"c{colour}\" points=\"{from},{legend} {to},{legend}\"/>"
                    ),
                );
                draw_text(svg, to + 6.0, legend + 4.0, "", &line.name);
                legend += 20.0;
            }
        }
    }
}

fn draw_text(svg: &mut String, x: f64, y: f64, class: &str, text: &str) {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    push(
        svg,
        format_args!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>\n"),
    );
}

fn push(svg: &mut String, part: std::fmt::Arguments<'_>) {
    // Writing to a `String` cannot fail.
    svg.write_fmt(part).ok();
}
