//! Container IDs for Docker clients: task IDs, in the format that the clients expect.

use rswarm_control::TaskId;
use rswarm_control::ids::ContainerId;

/// The id of a task's container: 64 hexadecimal digits.
pub fn container_id(task: TaskId) -> String {
    format!("{:016x}", task.0).repeat(4)
}

/// The Docker ID of one of a task's containers. The IDs within a task differ in their first digits, which clients
/// display.
pub fn from_container(id: ContainerId) -> String {
    container_id(if id.index == 0 { id.task } else { TaskId::mint(id.task.0, id.index.into()) })
}

/// Converts a task ID string to a container ID. Other strings are returned unchanged.
pub fn from_task_id_text(task: &str) -> String {
    task.parse().map_or_else(|_| task.to_owned(), from_container)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_containers_id_repeats_that_of_its_task() {
        let task = TaskId(0xfeed_beef);
        let id = "00000000feedbeef".repeat(4);
        assert_eq!((container_id(task), from_task_id_text(&task.to_string())), (id.clone(), id));
        assert_eq!(from_task_id_text("a name"), "a name");
    }
}
