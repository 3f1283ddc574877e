package emulator

// Exported for tests.
var ParseFaults = parseFaults
