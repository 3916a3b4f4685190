"""Transfer of parts over Arrow Flight, and the Flight code shared with the client endpoint."""
