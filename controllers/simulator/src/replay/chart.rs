//! Renders a report as a chart of waiting times, utilisation, actual and fair pool shares, and task
//! counts. The output is one SVG without scripts or embedded fonts, and follows the viewer's light
//! or dark theme.

use std::fmt::Write;

use stoa_manifests::duration::Span;

use super::report::{ReplayReport, ReportSample};
use super::to_f64;

const WIDTH: f64 = 960.0;

/// Margins and height of the plot within a panel.
const LEFT: f64 = 64.0;
const RIGHT: f64 = 150.0;
const HEIGHT: f64 = 170.0;

/// Vertical distance between panels.
const PANEL_SPACING: f64 = 250.0;

/// Height of the title and the summary above the panels.
const HEADING_HEIGHT: f64 = 64.0;

/// Maximum characters of the title and of a legend entry. More would not fit.
const TITLE_CHARS_MAX: usize = 80;
const LEGEND_CHARS_MAX: usize = 15;

/// The units of time axes, in milliseconds.
const TIME_UNITS: [(&str, u64); 4] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("min", 60_000),
    ("s", 1_000),
];

/// Maximum lines per panel. More would be hard to distinguish.
const LINES_MAX: usize = 6;

const STYLE: &str = "svg{color:#1f2328;background:#fff;font:13px system-ui,sans-serif}\
    text{fill:currentColor}.h{font-weight:600;font-size:20px}.m{text-anchor:middle}.e{text-anchor:end}\
    .t{font-weight:600;font-size:15px}.g{stroke:currentColor;opacity:.15}\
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

/// What an axis measures.
#[derive(Clone, Copy)]
enum AxisUnit {
    /// A fraction of the cluster.
    Share,
    Count,
    Milliseconds,
}

/// An axis from zero, with ticks at round values.
struct ChartAxis {
    /// The value and label of each tick. The last is at or above the highest value.
    ticks: Vec<(f64, String)>,
    end: f64,
}

impl ChartAxis {
    /// Creates an axis with at most `steps` intervals.
    fn new(highest: f64, unit: AxisUnit, steps: u32) -> Self {
        let (suffix, size) = match unit {
            AxisUnit::Share => ("%", 0.01),
            AxisUnit::Count => ("", 1.0),
            AxisUnit::Milliseconds => {
                let mut units = TIME_UNITS.iter().map(|(name, ms)| (*name, to_f64(*ms)));
                units
                    .find(|(_, ms)| highest >= 3.0 * ms)
                    .unwrap_or(("s", 1_000.0))
            }
        };
        // Rounding errors must not add a tick above 100 %.
        let highest = (highest / size - 1e-6).max(1.0);
        let mut round = (0..20).flat_map(|power| [1.0, 2.0, 5.0].map(|it| it * 10_f64.powi(power)));
        let step = round
            .find(|step| step * f64::from(steps) >= highest)
            .unwrap_or(highest);
        let values = (0..=steps).map(|index| f64::from(index) * step);
        let values = values.take_while(|value| value - step < highest);
        let ticks = values.map(|value| (value * size, format!("{value:.0} {suffix}")));
        Self {
            ticks: ticks.collect(),
            end: (highest / step).ceil() * step * size,
        }
    }
}

impl ReplayReport {
    /// Renders the report as SVG. `title` may be any text.
    #[must_use]
    pub fn svg(&self, title: &str) -> String {
        let wait = |span: Span| Some(to_f64(span.ms()));
        let waits = vec![
            self.series("all jobs", 0, |sample, _| wait(sample.longest_wait)),
            self.series("largest tenth", 1, |sample, _| {
                wait(sample.longest_large_wait)
            }),
        ];
        let parts = |sample: &ReportSample, name: &str| sample.used.get(name).copied();
        let used = self.resources.iter().take(LINES_MAX).enumerate();
        let used = used.map(|(colour, usage)| self.series(&usage.name, colour, parts));
        let waiting = self.series("waiting", 5, |sample, _| Some(sample.waiting));
        let running = self.series("running", 0, |sample, _| Some(sample.running));
        let panels = [
            (
                "Waiting time of the job that has waited longest",
                waits,
                AxisUnit::Milliseconds,
            ),
            ("In use", used.collect(), AxisUnit::Share),
            (
                "Share of each pool; dashed: its fair share",
                self.pool_series(),
                AxisUnit::Share,
            ),
            ("Tasks", vec![running, waiting], AxisUnit::Count),
        ];
        let height = HEADING_HEIGHT + PANEL_SPACING * 4.0;
        let label = escape(title);
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
             aria-label=\"{label}\"><title>{label}</title><style>{STYLE}</style>\n"
        );
        draw_text(&mut svg, LEFT, 32.0, "h", &shorten(title, TITLE_CHARS_MAX));
        let summary = format!(
            "{} tasks in {}; longest wait {}, among the largest tenth {}; Jain's index {:.3}",
            self.tasks.arrived,
            self.lasted,
            self.waits.longest,
            self.large_jobs.longest,
            self.fairness.jain
        );
        draw_text(&mut svg, LEFT, 54.0, "", &summary);
        let mut top = HEADING_HEIGHT + 40.0;
        for (title, lines, unit) in panels {
            draw_text(&mut svg, LEFT, top - 14.0, "t", title);
            self.draw_panel(&mut svg, top, &lines, unit);
            draw_legend(&mut svg, top, &lines);
            top += PANEL_SPACING;
        }
        svg.push_str("</svg>\n");
        svg
    }

    /// Returns the actual and fair share of the pools with the largest shares.
    fn pool_series(&self) -> Vec<ChartSeries> {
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
            [
                has,
                ChartSeries {
                    is_dashed: true,
                    ..due
                },
            ]
        });
        shares.collect()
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

    /// Draws a panel's grid, ticks and lines.
    fn draw_panel(&self, svg: &mut String, top: f64, lines: &[ChartSeries], unit: AxisUnit) {
        let values = lines.iter().flat_map(|line| &line.values).copied();
        let vertical = ChartAxis::new(values.fold(1.0, f64::max), unit, 5);
        let right = WIDTH - RIGHT;
        let bottom = top + HEIGHT;
        let lasted_ms = to_f64(self.lasted.ms().max(1));
        let x_of = |ms: f64| LEFT + (right - LEFT) * ms / lasted_ms;
        let y_of = |value: f64| bottom - HEIGHT * value / vertical.end;
        for (value, label) in &vertical.ticks {
            let y = y_of(*value);
            push(
                svg,
                format_args!("<path class=\"g\" d=\"M{LEFT} {y:.1}H{right}\"/>"),
            );
            draw_text(svg, LEFT - 8.0, y + 4.0, "e", label);
        }
        let times = ChartAxis::new(lasted_ms, AxisUnit::Milliseconds, 12).ticks;
        for (ms, label) in times.iter().filter(|(ms, _)| *ms <= lasted_ms) {
            let x = x_of(*ms);
            push(
                svg,
                format_args!("<path class=\"g\" d=\"M{x:.1} {top}V{bottom}v5\"/>"),
            );
            draw_text(svg, x, bottom + 20.0, "m", label);
        }
        for line in lines {
            let colour = line.colour;
            let dashed = if line.is_dashed { " d" } else { "" };
            push(
                svg,
                format_args!("<polyline class=\"c{colour}{dashed}\" points=\""),
            );
            for (sample, value) in self.course.iter().zip(&line.values) {
                let x = x_of(to_f64(sample.at.ms()));
                let y = y_of(*value);
                push(svg, format_args!("{x:.1},{y:.1} "));
            }
            svg.push_str("\"/>\n");
        }
    }
}

fn draw_legend(svg: &mut String, top: f64, lines: &[ChartSeries]) {
    let from = WIDTH - RIGHT + 14.0;
    let to = WIDTH - RIGHT + 34.0;
    let mut y = top + 10.0;
    for line in lines.iter().filter(|line| !line.is_dashed) {
        let colour = line.colour;
        push(
            svg,
            format_args!("<polyline class=\"c{colour}\" points=\"{from},{y} {to},{y}\"/>"),
        );
        draw_text(
            svg,
            to + 6.0,
            y + 4.0,
            "",
            &shorten(&line.name, LEGEND_CHARS_MAX),
        );
        y += 20.0;
    }
}

fn draw_text(svg: &mut String, x: f64, y: f64, class: &str, text: &str) {
    let text = escape(text.trim_end());
    push(
        svg,
        format_args!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>\n"),
    );
}

/// Escapes text for an XML element or attribute. XML cannot contain control characters.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace(
            |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'),
            " ",
        )
}

fn shorten(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn push(svg: &mut String, part: std::fmt::Arguments<'_>) {
    // Writing to a `String` cannot fail.
    svg.write_fmt(part).ok();
}
