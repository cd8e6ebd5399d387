"""The application test, which tools/check-applications runs.

Each of the `scenarios` names `applications`, their `routes` to a `cluster`, and the `events` that they live through.
A `trial` runs one scenario on one product, and sums up the applications' `observations`. The `verdict` compares the
trials of the products, and `report` prints them.
"""
