"""The backend that runs the program against a throwaway cluster in this process."""
