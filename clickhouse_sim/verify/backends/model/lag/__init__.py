"""Keep the replicas of the model behind, in each of the ways in which real ones can be."""
