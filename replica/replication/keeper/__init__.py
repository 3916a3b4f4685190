"""The coordinator session, and requests that several layers share."""
