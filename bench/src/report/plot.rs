//! Line plots, drawn as SVG by `plotters`.

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, Ranged, ValueFormatter};
use plotters::prelude::*;
use serde::{Deserialize, Serialize};

const SIZE: (u32, u32) = (860, 320);
/// Width of the legend, to the right of the axes.
const LEGEND_WIDTH: u32 = 130;
const COLOURS: [RGBColor; 6] = [
    RGBColor(11, 114, 133),
    RGBColor(217, 72, 15),
    RGBColor(103, 65, 217),
    RGBColor(43, 138, 62),
    RGBColor(201, 42, 42),
    RGBColor(120, 120, 120),
];
/// An axis is logarithmic if its largest value is at least this many times its smallest.
const LOG_SCALE_RATIO: f64 = 20.0;
/// With fewer points, a table is easier to read than a plot.
const POINTS_MIN: usize = 3;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plot {
    pub title: String,
    /// Labels of the axes, with their units.
    pub x: String,
    pub y: String,
    pub lines: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

impl Plot {
    pub fn new(title: &str, x: &str, y: &str, mut lines: Vec<Line>) -> Plot {
        // Unknown values are not drawn, and JSON cannot represent them.
        for line in &mut lines {
            line.points.retain(|(x, y)| x.is_finite() && y.is_finite());
        }
        Plot { title: title.to_owned(), x: x.to_owned(), y: y.to_owned(), lines }
    }

    /// The plot as SVG; `None` if there are too few points.
    pub fn svg(&self) -> Option<String> {
        let points = || self.lines.iter().flat_map(|line| &line.points);
        if self.lines.iter().all(|line| line.points.len() < POINTS_MIN) {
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
        let drawn = match (x_is_wide, y_is_wide) {
            (false, false) => self.draw(&area, x, y),
            (false, true) => self.draw(&area, x, (y_min..y_max * 1.1).log_scale()),
            (true, false) => self.draw(&area, (x_min..x_max).log_scale(), y),
            (true, true) => {
                let (x, y) = (x_min..x_max, y_min..y_max * 1.1);
                self.draw(&area, x.log_scale(), y.log_scale())
            }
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
            .caption(&self.title, ("sans-serif", 16))
            .margin(12)
            .x_label_area_size(38)
            .y_label_area_size(62)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_desc(&self.x)
            .y_desc(&self.y)
            .x_label_formatter(&|value| format_compact(*value))
            .y_label_formatter(&|value| format_compact(*value))
            .draw()?;
        let lines = self.lines.iter().zip(COLOURS.iter().cycle());
        for ((line, colour), y) in lines.zip((44..).step_by(20)) {
            let style = colour.stroke_width(2);
            let series = LineSeries::new(line.points.iter().copied(), style).point_size(2);
            chart.draw_series(series)?;
            right.draw(&PathElement::new([(0, y), (16, y)], style))?;
            right.draw(&Text::new(line.name.as_str(), (22, y - 6), ("sans-serif", 12)))?;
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
}
