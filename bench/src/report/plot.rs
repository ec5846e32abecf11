//! Line plots, drawn as SVG by `plotters`.

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, Ranged, ValueFormatter};
use plotters::prelude::*;
use serde::{Deserialize, Serialize};

const SIZE: (u32, u32) = (860, 360);
/// Width of the legend, to the right of the axes.
const LEGEND_WIDTH: u32 = 150;
const COLOURS: [RGBColor; 6] = [
    RGBColor(11, 114, 133),
    RGBColor(217, 72, 15),
    RGBColor(103, 65, 217),
    RGBColor(43, 138, 62),
    RGBColor(230, 170, 0),
    RGBColor(120, 120, 120),
];
/// An axis is logarithmic if its largest value is at least this many times its smallest.
const LOG_SCALE_RATIO: f64 = 20.0;
/// With fewer points, a table is easier to read than a plot.
const POINTS_MIN: usize = 3;
/// Over a count, such as of cores, the slope from one point to the next is already the result.
const COUNT_POINTS_MIN: usize = 2;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plot {
    pub title: String,
    /// Labels of the axes, with their units.
    pub x: String,
    pub y: String,
    pub lines: Vec<Line>,
    #[serde(default, skip_serializing_if = "Axis::is_auto")]
    pub x_axis: Axis,
    #[serde(default, skip_serializing_if = "Axis::is_auto")]
    pub y_axis: Axis,
}

/// The scale of an axis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Axis {
    /// Logarithmic if the values span a wide range, otherwise linear.
    #[default]
    Auto,
    Linear,
    /// Linear, with labels only at whole numbers.
    Count,
    /// Percentiles by their number of nines: 2 is labelled 99.
    Nines,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

impl Axis {
    fn is_auto(&self) -> bool {
        *self == Axis::Auto
    }

    fn label(self, value: f64) -> String {
        let is_fraction = (value - value.round()).abs() > 1e-6;
        match self {
            Axis::Count | Axis::Nines if is_fraction => String::new(),
            Axis::Nines => format!(
                "{:.*}",
                (value.round() as usize).saturating_sub(2),
                100.0 - 100.0 * 0.1_f64.powf(value)
            ),
            _ => format_compact(value),
        }
    }
}

impl Plot {
    pub fn new(title: &str, x: &str, y: &str, mut lines: Vec<Line>) -> Plot {
        // Unknown values are not drawn, and JSON cannot represent them.
        for line in &mut lines {
            line.points.retain(|(x, y)| x.is_finite() && y.is_finite());
        }
        let (title, x, y) = (title.to_owned(), x.to_owned(), y.to_owned());
        Plot { title, x, y, lines, x_axis: Axis::Auto, y_axis: Axis::Auto }
    }

    /// The plot as SVG; `None` if there are too few points.
    pub fn svg(&self) -> Option<String> {
        let points = || self.lines.iter().flat_map(|line| &line.points);
        let points_min = if self.x_axis == Axis::Count { COUNT_POINTS_MIN } else { POINTS_MIN };
        if self.lines.iter().all(|line| line.points.len() < points_min) {
            return None;
        }
        let range = |of: fn(&(f64, f64)) -> f64| {
            let min = points().map(of).fold(f64::INFINITY, f64::min);
            let max = points().map(of).fold(f64::MIN_POSITIVE, f64::max);
            (min, max, min > 0.0 && max / min > LOG_SCALE_RATIO)
        };
        let (x_min, x_max, x_is_wide) = range(|point| point.0);
        let (y_min, y_max, y_is_wide) = range(|point| point.1);
        let mut svg = String::new();
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let (x, y) = (0.0..x_max, 0.0..y_max * 1.05);
        let (log_x, log_y) = ((x_min..x_max).log_scale(), (y_min..y_max * 1.1).log_scale());
        let drawn = match (x_is_wide && self.x_axis.is_auto(), y_is_wide && self.y_axis.is_auto()) {
            (false, false) => self.draw(&area, x, y),
            (false, true) => self.draw(&area, x, log_y),
            (true, false) => self.draw(&area, log_x, y),
            (true, true) => self.draw(&area, log_x, log_y),
        };
        drawn.expect("drawing to a String cannot fail");
        drop(area);
        Some(svg)
    }

    fn draw<'a, X, Y>(
        &self,
        area: &DrawingArea<SVGBackend<'a>, Shift>,
        x: X,
        y: Y,
    ) -> Result<(), Box<dyn std::error::Error + 'a>>
    where
        X: AsRangedCoord<Value = f64, CoordDescType: Ranged<ValueType = f64> + ValueFormatter<f64>>,
        Y: AsRangedCoord<Value = f64, CoordDescType: Ranged<ValueType = f64> + ValueFormatter<f64>>,
    {
        area.fill(&WHITE)?;
        let (left, right) = area.split_horizontally(SIZE.0 - LEGEND_WIDTH);
        let mut chart = ChartBuilder::on(&left)
            .caption(&self.title, ("sans-serif", 19))
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(62)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .label_style(("sans-serif", 15))
            .x_desc(&self.x)
            .y_desc(&self.y)
            .x_label_formatter(&|value| self.x_axis.label(*value))
            .y_label_formatter(&|value| self.y_axis.label(*value))
            .draw()?;
        let lines = self.lines.iter().zip(COLOURS.iter().cycle());
        for ((line, colour), y) in lines.zip((44..).step_by(20)) {
            let style = colour.stroke_width(2);
            let series = LineSeries::new(line.points.iter().copied(), style).point_size(2);
            chart.draw_series(series)?;
            right.draw(&PathElement::new([(0, y), (16, y)], style))?;
            right.draw(&Text::new(line.name.as_str(), (22, y - 6), ("sans-serif", 15)))?;
        }
        area.present()?;
        Ok(())
    }
}

fn format_compact(value: f64) -> String {
    match value {
        1e6.. => format!("{}M", value / 1e6),
        1e4.. => format!("{}k", value / 1e3),
        _ => format!("{}", (value * 1e3).round() / 1e3),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_on_linear_and_logarithmic_axes() {
        let line = |points: &[(f64, f64)]| Line { name: "a<b".to_owned(), points: points.to_vec() };
        let svg = |points| Plot::new("t", "s", "µs", vec![line(points)]).svg();
        for points in [
            &[(1.0, 5.0), (2.0, 6.0), (3.0, f64::NAN), (4.0, 5.0)],
            &[(1.0, 5.0), (2.0, 6000.0), (3.0, 50.0), (4.0, 5.0)],
            &[(1.0, 5.0), (200.0, 6.0), (300.0, 5.0), (400.0, 0.0)],
            &[(1.0, 5.0), (200.0, 6000.0), (300.0, 5.0), (400.0, 5.0)],
        ] {
            let svg = svg(points).unwrap();
            assert!(svg.contains("<polyline") && svg.contains("a&lt;b"), "{svg}");
        }
        assert_eq!(svg(&[(1.0, 1.0), (2.0, 2.0)]), None);
    }

    #[test]
    fn a_count_axis_draws_two_points_and_labels_whole_numbers() {
        let line = Line { name: "a".to_owned(), points: vec![(1.0, 500.0), (2.0, 900.0)] };
        let plot = Plot { x_axis: Axis::Count, ..Plot::new("t", "cores", "k/s", vec![line]) };
        let svg = plot.svg().unwrap();
        assert!(svg.contains("\n2\n") && !svg.contains("\n1.2\n"), "{svg}");
    }
}
