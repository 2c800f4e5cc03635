<?php
// The handler of wsgi.py, for PHP.
function work(): int
{
    $name = $_SERVER['HTTP_WAYBILL_TAG'];
    touch("$name.begun");
    while (file_exists("$name.held")) {
        usleep(250000);
    }
    echo strlen(file_get_contents('php://input')), ' ';
    if ($name === 'broken') {
        flush();
        throw new RuntimeException('the job has broken off');
    }
    echo $_SERVER['HTTP_WAYBILL_CHECKPOINT'] ?? '';
    // This limit counts processor time, which a job that waits would never reach.
    return ini_get('max_execution_time') === '0' ? 200 : 500;
}
