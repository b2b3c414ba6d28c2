# Maps part of the name of a conformance test to the reason why it cannot pass in the lab.
{}
