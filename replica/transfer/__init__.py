"""Parts between replicas, over Arrow Flight; the clients' door (`replica.service.flight_endpoint`) shares its foundations."""
