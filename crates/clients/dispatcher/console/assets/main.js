// Starts the console's scripts. Pages are complete without them, except for job output, uploads and buttons.

import { startActions } from "./actions.js";
import { reportInterrupted } from "./changes.js";
import { showCarriedNotice } from "./dom.js";
import { resumeSubmission, startForms } from "./forms.js";
import { startRefresh } from "./live.js";
import { startOutput } from "./output.js";

showCarriedNotice();
startActions();
startForms();
startOutput();
startRefresh();
resumeSubmission().then(reportInterrupted);
