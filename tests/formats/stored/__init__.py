"""What each release has stored in the samples, and how to ask today's programs for it."""
