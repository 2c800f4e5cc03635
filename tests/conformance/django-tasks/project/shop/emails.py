"""No worker imports this module at its start."""

from django.tasks import task


@task
def greet() -> str:
    return "hello"


@task
def greet_under_a_name_that_is_much_too_long_for_the_tag_of_a_job() -> str:
    return "hello again"
