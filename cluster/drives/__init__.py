"""The interface of a drive, and the policies that apply to local and remote drives alike."""
