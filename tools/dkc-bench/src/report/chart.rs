//! Drawing: numbers with units, axes, and panels of SVG. Colors and fonts are classes of `drawing.css`.

use super::page::escape;
use indicatif::HumanCount;

/// Width of a panel that fills a row, in pixels.
pub(super) const WIDTH: f64 = 840.0;
/// Number of the classes `c0`, `c1` and so on.
pub(super) const COLORS: usize = 6;
/// A generous mean width of a character of 12 pixels.
pub(super) const CHARACTER_WIDTH: f64 = 6.6;
/// Margins of a plot: for the labels of its axes, and its title.
const LEFT: f64 = 64.0;
const RIGHT: f64 = 28.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 26.0;

/// What a number is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    Count,
    Micros,
    Bytes,
}

impl Unit {
    /// For drawings: three significant digits, and the unit.
    pub(super) fn short(self, value: f64) -> String {
        let units = match self {
            Unit::Count => ["", " k", " M"],
            Unit::Micros => [" µs", " ms", " s"],
            Unit::Bytes => [" B", " kB", " MB"],
        };
        let step = usize::from(value >= 999.5) + usize::from(value >= 999_500.0);
        let value = value / 1_000f64.powi(step as i32);
        let decimals = usize::from(value < 99.95) + usize::from(value < 9.995);
        let digits = format!("{value:.decimals$}");
        let digits = if decimals > 0 { digits.trim_end_matches('0').trim_end_matches('.') } else { &digits };
        format!("{digits}{}", units[step])
    }

    /// For tables: rounded as `dkc-bench` prints it.
    pub(super) fn exact(self, value: f64) -> String {
        match self {
            Unit::Count => whole(value),
            Unit::Micros => {
                let tenths = (value * 10.0).round() as u64;
                format!("{}.{} µs", HumanCount(tenths / 10), tenths % 10)
            }
            Unit::Bytes => format!("{value:.2} B"),
        }
    }
}

pub(super) fn whole(value: f64) -> String {
    HumanCount(value.round() as u64).to_string()
}

/// Cuts a text that would be wider than `width`.
pub(super) fn fitted(text: &str, width: f64) -> String {
    let room = (width / CHARACTER_WIDTH) as usize;
    if text.chars().count() <= room { text.to_owned() } else { text.chars().take(room - 1).chain(['…']).collect() }
}

/// A value, and the lowest and the highest of the rounds if there were any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bar {
    pub(crate) value: f64,
    pub(crate) range: Option<(f64, f64)>,
}

/// A range of values, with labelled ticks.
pub(super) struct Axis {
    min: f64,
    max: f64,
    is_logarithmic: bool,
    pub(super) ticks: Vec<(f64, String)>,
}

impl Axis {
    /// From 0 to `max`, without ticks.
    pub(super) fn up_to(max: f64) -> Axis {
        Axis { min: 0.0, max: max.max(1e-3), is_logarithmic: false, ticks: Vec::new() }
    }

    /// From 0 to `max`, with at most `steps` round steps.
    pub(super) fn linear(max: f64, steps: f64, label: impl Fn(f64) -> String) -> Axis {
        let mut axis = Axis::up_to(max);
        let power = 10f64.powf((axis.max / steps).log10().floor());
        let step = [1.0, 2.0, 5.0].map(|factor| factor * power).into_iter().find(|step| step * steps >= axis.max);
        let step = step.unwrap_or(10.0 * power);
        let ticks = (0..=(axis.max / step + 1e-9) as u32).map(|tick| f64::from(tick) * step);
        axis.ticks = ticks.map(|value| (value, label(value))).collect();
        axis
    }

    /// The powers of ten around some latencies.
    pub(super) fn latencies(micros: impl Iterator<Item = f64> + Clone) -> Axis {
        let exponent = |micros: Option<f64>| micros.unwrap_or(1_000.0).max(1.0).log10();
        let low = exponent(micros.clone().reduce(f64::min)).floor() as i32;
        let high = (exponent(micros.reduce(f64::max)).ceil() as i32).max(low + 1);
        let factors: &[f64] = if high - low <= 2 { &[2.0, 5.0, 10.0] } else { &[10.0] };
        let above = (low..high).flat_map(|exponent| factors.iter().map(move |factor| factor * 10f64.powi(exponent)));
        let ticks = [10f64.powi(low)].into_iter().chain(above).map(|at| (at, Unit::Micros.short(at))).collect();
        Axis { min: 10f64.powi(low), max: 10f64.powi(high), is_logarithmic: true, ticks }
    }

    /// The position of a value, from 0 to 1.
    pub(super) fn share(&self, value: f64) -> f64 {
        let value = value.clamp(self.min, self.max);
        if self.is_logarithmic { (value / self.min).ln() / (self.max / self.min).ln() } else { value / self.max }
    }
}

/// One drawing. Its origin is at the top left.
pub(super) struct Panel {
    pub(super) width: f64,
    pub(super) height: f64,
    /// For screen readers.
    pub(super) label: String,
    pub(super) body: String,
}

impl Panel {
    pub(super) fn new(width: f64, height: f64, label: &str) -> Panel {
        Panel { width, height, label: label.to_owned(), body: String::new() }
    }

    /// `y` is the baseline.
    pub(super) fn text(&mut self, class: &str, (x, y): (f64, f64), text: &str) {
        self.body += &format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{}</text>\n", escape(text));
    }

    /// A rectangle between two corners.
    pub(super) fn rectangle(&mut self, class: &str, (left, top): (f64, f64), (right, bottom): (f64, f64)) {
        let (width, height) = ((right - left).max(0.0), (bottom - top).max(0.0));
        self.body += &format!(
            "<rect class=\"{class}\" x=\"{left:.1}\" y=\"{top:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"/>\n"
        );
    }

    pub(super) fn line(&mut self, class: &str, points: &[(f64, f64)]) {
        let points: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        self.body += &format!("<polyline class=\"{class}\" points=\"{}\"/>\n", points.join(" "));
    }

    pub(super) fn dot(&mut self, class: &str, (x, y): (f64, f64)) {
        self.body += &format!("<circle class=\"{class}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\"/>\n");
    }

    /// An entry of a legend.
    pub(super) fn key(&mut self, class: &str, (x, y): (f64, f64), text: &str) {
        self.rectangle(class, (x, y - 9.0), (x + 10.0, y + 1.0));
        self.text("", (x + 15.0, y), text);
    }
}

/// A panel with two axes.
pub(super) struct Plot<'a> {
    pub(super) panel: Panel,
    x: &'a Axis,
    y: Axis,
    bottom: f64,
}

impl<'a> Plot<'a> {
    /// Draws the title, the grid and its labels.
    pub(super) fn new(title: &str, height: f64, x: &'a Axis, y: Axis) -> Plot<'a> {
        let mut plot = Plot { panel: Panel::new(WIDTH, height, title), x, y, bottom: height - BOTTOM };
        plot.panel.text("strong", (0.0, 18.0), title);
        for (value, label) in &plot.y.ticks {
            let (_, y) = plot.point(0.0, *value);
            plot.panel.line("grid", &[(LEFT, y), (WIDTH - RIGHT, y)]);
            plot.panel.text("muted end", (LEFT - 8.0, y + 4.0), label);
        }
        for (value, label) in &x.ticks {
            let (x, _) = plot.point(*value, 0.0);
            plot.panel.line("grid", &[(x, TOP), (x, plot.bottom + 4.0)]);
            plot.panel.text("muted middle", (x, plot.bottom + 18.0), label);
        }
        plot
    }

    /// The pixel of two values.
    pub(super) fn point(&self, x: f64, y: f64) -> (f64, f64) {
        (LEFT + self.x.share(x) * (WIDTH - LEFT - RIGHT), self.bottom - self.y.share(y) * (self.bottom - TOP))
    }

    /// A legend of short names, to the right of the title.
    pub(super) fn legend(&mut self, entries: &[(&str, &str)]) {
        let mut x = WIDTH - RIGHT + 14.0;
        for (class, name) in entries.iter().rev() {
            x -= 30.0 + name.len() as f64 * CHARACTER_WIDTH;
            self.panel.key(class, (x, 18.0), name);
        }
    }

    /// Writes a text above a point, and keeps it inside the panel.
    pub(super) fn annotate(&mut self, (x, y): (f64, f64), text: &str) {
        let half = text.chars().count() as f64 * CHARACTER_WIDTH / 2.0;
        self.panel.text("strong middle halo", (x.min(WIDTH - half).max(LEFT + half), y - 8.0), text);
    }
}
