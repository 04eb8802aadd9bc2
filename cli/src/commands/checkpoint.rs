//! Describes a job's latest checkpoint for `job status`.

use matrixai_proto::v1;
pub(super) use matrixai_views::age;

/// Returns the checkpoint line, with a leading newline. It is empty for a job that does not
/// checkpoint or has ended without a remaining checkpoint.
pub(super) fn line(job: &v1::Job, array: &v1::Array) -> String {
    match &array.checkpoint {
        Some(stats) if stats.tasks > 0 => {
            let tasks =
                if array.tasks == 1 { String::new() } else { format!(" of {} tasks", stats.tasks) };
            let megabytes = stats.bytes as f64 / 1e6;
            format!(
                "\nnewest checkpoint: {} old, {megabytes:.1} MB{tasks}",
                age(stats.age_ms / 1_000)
            )
        }
        Some(_) if job.closed_ms == 0 => "\nno checkpoint yet".to_owned(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn array(saved: u64) -> v1::Array {
        let stats = v1::CheckpointFigures {
            saved_ms: 7,
            tasks: saved,
            bytes: 1_500_000,
            age_ms: 250_000,
            ..Default::default()
        };
        v1::Array { tasks: 1, checkpoint: Some(stats), ..v1::Array::default() }
    }

    #[test]
    fn the_age_of_the_newest_checkpoint_is_shown() {
        let job = v1::Job::default();
        assert_eq!(line(&job, &array(1)), "\nnewest checkpoint: 4 min old, 1.5 MB");
        assert_eq!(
            line(&job, &v1::Array { tasks: 9, ..array(3) }),
            "\nnewest checkpoint: 4 min old, 1.5 MB of 3 tasks"
        );
        assert_eq!(line(&job, &array(0)), "\nno checkpoint yet");
        assert_eq!(line(&v1::Job { closed_ms: 5, ..job }, &array(0)), "");
    }
}
