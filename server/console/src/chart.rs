//! Draws series over time as SVG; pure.
//!
//! A picture has no text. The page has its labels, so they keep their size on a narrow screen, and no foreign bytes can
//! get into markup that is not escaped.

use std::error::Error;

use plotters::prelude::{
    AreaSeries, ChartBuilder, Color as _, IntoDrawingArea as _, RGBColor, SVGBackend,
};

/// The size of a picture, which the page scales.
const SIZE: (u32, u32) = (720, 200);

/// The colours of the first and the second series, as in the style sheet. They stand out from light and dark pages.
const COLOURS: [RGBColor; 2] = [RGBColor(0x3b, 0x82, 0xf6), RGBColor(0xe0, 0x7b, 0x12)];
const GRID: RGBColor = RGBColor(0x88, 0x88, 0x88);

/// The top of an axis for values up to `highest`: 1, 2 or 5 times a power of ten.
pub(crate) fn top(highest: f64) -> f64 {
    let power = 10_f64.powf(highest.max(1.0).log10().floor());
    [1.0, 2.0, 5.0]
        .map(|step| step * power)
        .into_iter()
        .find(|top| *top >= highest)
        .unwrap_or(10.0 * power)
}

/// Series of equal length, with one value for each interval. An interval without a value leaves a gap.
pub(crate) fn draw(series: &[Vec<Option<f64>>], top: f64) -> Result<String, Box<dyn Error>> {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let length = series.first().map_or(0, Vec::len).max(1) as f64;
        let mut chart =
            ChartBuilder::on(&area).margin(2).build_cartesian_2d(0.0..length, 0.0..top)?;
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh()
            .y_labels(6)
            .max_light_lines(0)
            .bold_line_style(GRID.mix(0.25))
            .draw()?;
        for (values, colour) in series.iter().zip(COLOURS) {
            let points: Vec<_> = values.iter().enumerate().collect();
            for run in points.split(|(_, value)| value.is_none()).filter(|run| !run.is_empty()) {
                let steps = run.iter().flat_map(|(at, value)| {
                    [*at, at + 1].map(|at| (at as f64, value.unwrap_or_default()))
                });
                let filled = AreaSeries::new(steps, 0.0, colour.mix(0.14));
                chart.draw_series(filled.border_style(colour.stroke_width(3)))?;
            }
        }
        area.present()?;
    }
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_ends_at_a_round_number() {
        assert_eq!([0.0, 1.0, 1.1, 49.0, 501.0].map(top), [1.0, 1.0, 2.0, 50.0, 1000.0]);
    }

    #[test]
    fn a_gap_splits_a_series() {
        let svg = draw(&[vec![Some(1.0), None, Some(2.0)]], 2.0).unwrap();
        assert_eq!(svg.matches("<polygon").count(), 2, "{svg}");
        assert!(!svg.contains("<text") && !svg.contains("style"), "{svg}");
    }
}
